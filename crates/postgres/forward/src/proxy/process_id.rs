//! The process ID that a client is given at login (F9).
//!
//! SQL shows and takes only the writer's process IDs, so a session logs in there at once and is given that one. If
//! it does not, it is given a number that no process has, because the replica's could be another session's on the writer.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::login::Login;
use super::stream::Patience;
use super::writer::{self, Failure, Link, Origin};
use super::{Cluster, Replay, lock};
use crate::session::{Session, Side};
use crate::sql::{CONSISTENCY, ROUTE};

const LOGIN_WITHIN: Duration = Duration::from_secs(5);
/// A writer that is crowded or does not answer is spared early logins for this long.
const AVOID_FOR: Duration = Duration::from_secs(10);
/// Linux's process IDs have at most 22 bits. This is set in the first byte of a key.
const NO_PROCESS: u8 = 0x40;
const PROCESS_BYTES: usize = 4;
const TOO_MANY_CONNECTIONS: &str = "53300";

#[derive(Default)]
pub(super) struct EarlyLogins {
    avoided_since: Mutex<Option<Instant>>,
}

fn began_with(session: &Session, name: &str, value: &str) -> bool {
    session.startup_settings().contains(&(name, value))
}

impl EarlyLogins {
    /// Connects a new session to the writer, unless that would harm either.
    pub fn connect(
        &self,
        cluster: &dyn Cluster,
        session: &mut Session,
        client: (&Login, Origin),
    ) -> Option<Link> {
        if began_with(session, ROUTE.name, "replica")
            || began_with(session, CONSISTENCY.name, "eventual")
            || lock(&self.avoided_since).is_some_and(|since| since.elapsed() < AVOID_FOR)
            || cluster.replay() == Some(Replay::Promoted)
        {
            return None;
        }
        let term = cluster.term();
        let (writer, options) = ((cluster.writer()?, term), session.startup_options());
        match writer::connect(cluster, writer, client, &options, Patience::of(LOGIN_WITHIN)) {
            Ok(mut link) => {
                session.on_writer_login(&std::mem::take(&mut link.reports));
                if !session.is_writer_crowded() {
                    return session.has_writer().then_some(link);
                }
                session.on_lost(Side::Writer);
                if session.has_writer() {
                    return Some(link);
                }
            }
            // The session's first write gets this error.
            Err(Failure::Refused { sqlstate, .. }) if sqlstate != TOO_MANY_CONNECTIONS => {
                return None;
            }
            Err(_) => {}
        }
        *lock(&self.avoided_since) = Some(Instant::now());
        None
    }
}

/// The body of the client's `BackendKeyData`: a process ID, and the replica's secret.
pub(super) fn cancel_key(session: &Session, replica_key: &[u8], link: Option<&Link>) -> Vec<u8> {
    let mut key = replica_key.to_vec();
    let on_writer = link.and_then(|link| link.cancel_key.first_chunk::<PROCESS_BYTES>());
    match (key.first_chunk_mut::<PROCESS_BYTES>(), on_writer) {
        (Some(process), Some(on_writer)) => *process = *on_writer,
        (Some(process), None) if !began_with(session, ROUTE.name, "replica") => {
            process[0] |= NO_PROCESS;
        }
        _ => {}
    }
    key
}
