//! Pooled clients that stay connected while their roles change, and what they must lose with their login.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::client::{Outcome, Session, Statement};
use super::plan::Round;
use super::servers::Servers;
use super::site::{Kind, Way};

/// This is well below the minute after which an idle server connection closes anyway.
const CLOSED_WITHIN: Duration = Duration::from_secs(20);
/// A client without a login may be left to wait, so its statement gets only this long to show that it runs.
const WATCH_FOR: Duration = Duration::from_millis(250);
const ALL_SESSIONS_MAY_LOG_IN: &str = "not exists (select from pg_stat_activity where client_addr is not null \
    and usesysid not in (select oid from pg_roles where rolcanlogin))";

struct IdleClient {
    session: Session,
    role_id: usize,
    way: String,
}

#[derive(Default)]
pub struct IdleClients(Vec<IdleClient>);

impl IdleClients {
    /// Connects the regulars of the round that is in force. Each uses one way in, so other pools stay warm without clients.
    pub fn connect(ways: &[Way], round: &Round) -> IdleClients {
        let pooled = ways.iter().filter(|way| way.kind == Kind::Pooled);
        let clients = round.regulars.iter().zip(pooled.cycle()).filter_map(|(login, way)| {
            let role_id = round.catalog.role(&login.user)?.id;
            let session = Session::open(login, way.address).ok()?;
            Some(IdleClient { session, role_id, way: way.name.clone() })
        });
        IdleClients(clients.collect())
    }

    /// Checks that a role without a login has no server connections in this later round, and that its clients
    /// get none, not even those of a new role with the same name.
    pub fn check_and_close(mut self, servers: &mut Servers, round: &Round) -> Result<()> {
        for server in &mut servers.all {
            server
                .wait_until(ALL_SESSIONS_MAY_LOG_IN, CLOSED_WITHIN)
                .context("a role without a login keeps a server connection")?;
        }
        for IdleClient { session, role_id, way } in &mut self.0 {
            let role = round.catalog.role(&session.login.user);
            if !role.is_some_and(|role| role.id == *role_id && role.can_login) {
                let outcome = session.run(Statement::Read, WATCH_FOR);
                ensure!(
                    !matches!(outcome, Outcome::Admitted { .. } | Outcome::Misidentified(_)),
                    "{way} still serves {:?}, whose role has lost its login or its name",
                    session.login
                );
            }
        }
        Ok(())
    }
}
