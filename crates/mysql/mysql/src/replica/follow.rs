//! Keeps a replica's server replicating from the current writer and read-only, and measures its lag.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use daemon::{ReplicaHeartbeat, region};
use mywire::{Rows, quote};

use crate::host::Host;
use crate::relay::{Source, Tunnel};
use crate::replica::pin::Pin;
use crate::server::{REPLICA_USER, Reconnecting};

const LOOK_EVERY: Duration = Duration::from_millis(20);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// A replica that has not caught up by then is declared ready with its lag.
const READY_WITHIN: Duration = Duration::from_secs(3);
/// Polls that may fail in a row, as when a user kills the session.
const FAILURES_MAX: u32 = 10;
/// The writer does not have the requested position in its binary log.
const UNKNOWN_POSITION: &str = "1236";

pub struct Follower<'a> {
    host: &'a Host<'a>,
    heartbeat: &'a ReplicaHeartbeat<Pin>,
    tunnel: &'a Tunnel,
    password: &'a str,
    session: Reconnecting<'a>,
    /// The writer that the server was pointed at.
    source: Option<Source>,
    /// How much had been received at recent polls.
    received: VecDeque<(u64, Instant)>,
    /// Everything received until then has been applied.
    current_at: Instant,
}

impl<'a> Follower<'a> {
    pub fn new(
        host: &'a Host<'a>,
        heartbeat: &'a ReplicaHeartbeat<Pin>,
        tunnel: &'a Tunnel,
        password: &'a str,
    ) -> Follower<'a> {
        let session = Reconnecting::new(&host.config.dir);
        let (source, received, current_at) = (None, VecDeque::new(), Instant::now());
        Follower { host, heartbeat, tunnel, password, session, source, received, current_at }
    }

    /// Runs until `is_over`. An error means that the replica must rebase.
    pub fn run(mut self, is_over: &dyn Fn() -> bool) -> anyhow::Result<()> {
        // Recovery has committed exactly the transactions in the pinned binary log.
        let start = self.session.query(
            "RESET SLAVE ALL; SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; SELECT @@gtid_binlog_pos",
        );
        let own_position =
            start.context("cannot prepare replication")?.value().unwrap_or("").to_owned();
        let (begun, mut is_ready, mut failures) = (Instant::now(), false, 0);
        while !is_over() {
            let polled = Instant::now();
            match self.poll(&own_position) {
                Ok(lag) => {
                    failures = 0;
                    let ms = lag.map(|lag| lag.as_millis() as u64);
                    self.heartbeat.set(|beat| beat.lag_ms = ms);
                    self.host.lag.set(ms.map_or(-1, u64::cast_signed));
                    if !is_ready && (ms.is_none_or(|ms| ms == 0) || begun.elapsed() > READY_WITHIN)
                    {
                        is_ready = true;
                        self.heartbeat.set(|beat| "ready".clone_into(&mut beat.state));
                        tracing::info!(port = self.host.config.port, "ready for reads");
                    }
                }
                Err(error) if error.is::<mywire::Error>() && failures < FAILURES_MAX => {
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
            std::thread::sleep(LOOK_EVERY);
            while is_ready && polled.elapsed() < POLL_EVERY && !is_over() {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        Ok(())
    }

    /// The writer to follow. In a secondary region it is the primary's: the volumes have the same binary log.
    fn writer(&self) -> Option<Source> {
        if region::is_secondary() {
            let view = self.host.control.global_of(self.heartbeat.volume(), None).ok()??;
            let writer = view.primary_writer().filter(|writer| writer.ready)?;
            let volume = Some(view.config.region(view.config.primary())?.volume.clone());
            return Some(Source { relay: writer.relay.clone(), volume, epoch: writer.epoch });
        }
        let writer = self.heartbeat.writer().filter(|writer| writer.state == "ready")?;
        Some(Source { relay: writer.relay, volume: None, epoch: writer.epoch })
    }

    /// Returns the lag, which is unknown without a writer.
    fn poll(&mut self, own_position: &str) -> anyhow::Result<Option<Duration>> {
        self.revoke_write_access()?;
        let (now, status) = (Instant::now(), self.session.query("SHOW SLAVE STATUS")?);
        let positions =
            self.session.query("SELECT @@gtid_slave_pos AS applied, @@gtid_binlog_pos AS own")?;
        ensure!(
            positions.get("own") == Some(own_position),
            "a session has written to this replica"
        );
        let Some(writer) = self.writer() else { return Ok(None) };
        check_errors(&status, self.source.as_ref() == Some(&writer))?;
        let is_stopped = |thread| status.get(thread).is_none_or(|running| running == "No");
        if self.source.as_ref() != Some(&writer)
            || is_stopped("Slave_IO_Running")
            || is_stopped("Slave_SQL_Running")
        {
            self.connect(writer)?;
        } else if status.get("Slave_IO_Running") == Some("Yes") {
            self.received.push_back((transactions(status.get("Gtid_IO_Pos")), now));
        }
        let applied = transactions(positions.get("applied"));
        while let Some((_, at)) = self.received.pop_front_if(|(received, _)| *received <= applied) {
            self.current_at = at;
        }
        Ok(Some(now.saturating_duration_since(self.current_at)))
    }

    fn connect(&mut self, writer: Source) -> anyhow::Result<()> {
        tracing::info!(relay = writer.relay, "following the writer's binary log");
        let port = self.tunnel.lead_to(&writer);
        self.session.query(&format!(
            "STOP SLAVE; CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, \
             master_user = '{REPLICA_USER}', master_password = {}, master_use_gtid = slave_pos, \
             master_ssl = 0, master_connect_retry = 1; START SLAVE",
            quote(self.password)
        ))?;
        self.received.clear();
        self.source = Some(writer);
        Ok(())
    }

    /// `read_only` does not bind an account with READ_ONLY ADMIN, so on a replica none keeps that privilege.
    fn revoke_write_access(&mut self) -> Result<(), mywire::Error> {
        let accounts = self.session.query(
            "SELECT User, Host FROM mysql.global_priv WHERE User <> 'sixfold' \
             AND CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) >> 33 & 1",
        )?;
        for account in &accounts.rows {
            let parts = account.iter().flatten().filter(|part| !part.is_empty());
            let name = match &account[..] {
                [Some(user), Some(host)] if user.is_empty() => format!("''@{}", quote(host)),
                // A role has no host.
                _ => parts.map(|part| quote(part)).collect::<Vec<_>>().join("@"),
            };
            self.session.query(&format!(
                "SET sql_log_bin = 0; REVOKE READ_ONLY ADMIN ON *.* FROM {name}"
            ))?;
        }
        Ok(())
    }
}

fn check_errors(status: &Rows, is_current_writer: bool) -> anyhow::Result<()> {
    let text = |column| status.get(column).unwrap_or_default();
    if !matches!(text("Last_SQL_Errno"), "" | "0") {
        bail!("replication failed: {}", text("Last_SQL_Error"));
    }
    if is_current_writer && text("Last_IO_Errno") == UNKNOWN_POSITION {
        bail!("the writer cannot continue from this replica's position: {}", text("Last_IO_Error"));
    }
    Ok(())
}

/// A number that grows with a position such as `0-17-350,1-4-2`.
fn transactions(position: Option<&str>) -> u64 {
    let sequence = |id: &str| id.rsplit('-').next()?.trim().parse::<u64>().ok();
    position.unwrap_or_default().split(',').filter_map(sequence).fold(0, u64::saturating_add)
}
