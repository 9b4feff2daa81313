//! Answers the server's questions about the cluster (`seam::sql`).
//!
//! The control plane is asked only when a function is called, and at most ten times a second. While it does not
//! answer, its last answer is given with its true age.

use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::Builder;
use std::time::Duration;

use anyhow::Context as _;
use daemon::region;
use daemon::topology::{Cached, Listed, list};
use registry::{Client, GlobalView, InstanceInfo};
use seam::Instance;
use seam::sql::{
    ACTIVATE, INJECT, INJECTED, Question, SHOW_ACTIVATION, SHOW_VOLUME, receive_length, send_text,
};
use serde_json::{Value, json};
use types::{Lsn, VolumeId};

use super::{activation, faults};
use crate::daemon::host::Host;

const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Status {
    name: String,
    instance: Instance,
    control: Client,
    volume: Mutex<Option<VolumeId>>,
    instances: Cached<Vec<InstanceInfo>>,
    regions: Cached<Option<GlobalView>>,
}

impl Status {
    /// Listens as long as this process lives.
    pub(crate) fn start(host: &Host<'_>) -> anyhow::Result<Arc<Status>> {
        let listener = super::listen(&host.instance, &host.instance.sql_socket())?;
        let status = Arc::new(Status {
            name: host.config.name.to_string(),
            instance: host.instance,
            control: host.control.clone(),
            volume: Mutex::default(),
            instances: Cached::default(),
            regions: Cached::default(),
        });
        let (shared, thread) = (Arc::clone(&status), || Builder::new().name("sql".to_owned()));
        // One thread for each waiting backend, so `max_connections` bounds them.
        let accept = move || {
            for backend in listener.incoming() {
                let status = Arc::clone(&shared);
                let serve = |backend| thread().spawn(move || status.serve(&backend).ok());
                if let Err(error) = backend.and_then(serve) {
                    tracing::warn!(%error, "cannot answer an SQL function");
                    std::thread::sleep(ACCEPT_AGAIN_AFTER);
                }
            }
        };
        thread().spawn(accept).context("cannot start a thread")?;
        Ok(status)
    }

    /// The volume that the instance serves from now on.
    pub(crate) fn set_volume(&self, volume: VolumeId) {
        *self.volume.lock().unwrap_or_else(PoisonError::into_inner) = Some(volume);
    }

    fn serve(&self, mut backend: &UnixStream) -> io::Result<()> {
        let mut question = [0];
        backend.read_exact(&mut question)?;
        let answer = match question[0] {
            SHOW_ACTIVATION => Some(activation::show(&self.instance)),
            ACTIVATE => Some(activation::activate()),
            SHOW_VOLUME => self
                .volume()
                .and_then(|id| self.control.volume(id).ok())
                .map(|volume| faults::volume_status(&volume).to_string()),
            INJECT => Some(
                self.inject(backend)
                    .map_or_else(|error| format!("{error:#}"), |()| INJECTED.to_owned()),
            ),
            other => Question::decode(other).and_then(|question| self.answer(question)),
        };
        let sent = send_text(backend.as_raw_fd(), answer.unwrap_or_default().as_bytes());
        sent.map_err(io::Error::from_raw_os_error)
    }

    fn volume(&self) -> Option<VolumeId> {
        *self.volume.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn inject(&self, mut backend: &UnixStream) -> anyhow::Result<()> {
        let mut request =
            vec![0; receive_length(backend.as_raw_fd()).map_err(io::Error::from_raw_os_error)?];
        backend.read_exact(&mut request)?;
        faults::begin(
            &self.control,
            self.volume().context("the instance has no volume yet")?,
            &request,
            backend,
        )
    }

    fn answer(&self, question: Question) -> Option<String> {
        let volume = self.volume();
        let control = self.control.clone();
        let rows = match question {
            Question::Name => return Some(self.name.clone()),
            Question::Instances => {
                let volume = volume?;
                let (heard, age) = self.instances.get(move || control.instances(volume))?;
                instances(&heard, age, &self.name)
            }
            Question::Regions if !region::is_global() => Vec::new(),
            Question::Regions => {
                let volume = volume?;
                let (view, age) = self.regions.get(move || control.global_of(volume, None))?;
                view.map_or_else(Vec::new, |view| regions(&view, age))
            }
        };
        Some(Value::Array(rows).to_string())
    }
}

fn number(lsn: Option<Lsn>) -> Option<u64> {
    lsn.map(|lsn| lsn.0)
}

/// The rows of `aurora_replica_status()`.
fn instances(heard: &[InstanceInfo], age: u64, own_name: &str) -> Vec<Value> {
    let row = |listed: Listed<'_>| {
        let beat = listed.heartbeat;
        json!({
            "server_id": beat.name,
            "session_id": listed.session_id,
            "durable_lsn": number(listed.durable),
            "current_read_lsn": number(beat.replay_lsn),
            "is_current": listed.is_current,
            "last_update_timestamp": listed.age_ms,
            "replica_lag_in_msec": beat.lag_ms,
            "oldest_read_view_lsn": number(beat.reads_from),
            "cpu": insight::cpu_percent_of(beat, own_name),
        })
    };
    list(heard, age).into_iter().map(row).collect()
}

/// The rows of `aurora_global_db_status()`. As in Aurora, the primary's lags are -1.
fn regions(view: &GlobalView, age: u64) -> Vec<Value> {
    let row = |of: &registry::RegionStatus| {
        let is_primary = of.name == view.config.primary();
        let lag = |lag: Option<u64>| if is_primary { json!(-1) } else { json!(lag) };
        json!({
            "aws_region": of.name,
            "highest_lsn_written": number(of.position),
            "durability_lag_in_msec": lag(of.lag_ms),
            "rpo_lag_in_msec": lag(of.rpo_ms.map(|rpo| rpo.saturating_add(age))),
            "last_lag_calculation_time": of.seen_ms_ago.map(|ago| ago.saturating_add(age)),
        })
    };
    view.regions.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use registry::InstanceHeartbeat;
    use registry::InstanceRole;

    use super::*;

    #[test]
    fn only_the_newest_writer_and_replicas_that_serve_are_listed() {
        let heard = |name: &str, role, epoch, state: &str, seen_ms_ago| {
            let first = InstanceHeartbeat::first(name.to_owned(), role, VolumeId(1));
            let heartbeat = InstanceHeartbeat { epoch, state: state.to_owned(), ..first };
            InstanceInfo { heartbeat, seen_ms_ago }
        };
        let all = [
            heard("replaced", InstanceRole::Writer, 3, "ready", 900),
            heard("promoted", InstanceRole::Writer, 4, "ready", 10),
            heard("serves", InstanceRole::Replica, 4, "ready", 10),
            heard("attaches", InstanceRole::Replica, 4, "starting", 10),
            heard("silent", InstanceRole::Replica, 4, "ready", 10_000),
        ];
        let rows = instances(&all, 5, "");
        let column = |name: &str| rows.iter().map(|row| row[name].clone()).collect::<Vec<_>>();
        assert_eq!(column("server_id"), ["promoted", "serves"]);
        assert_eq!(column("session_id"), ["MASTER_SESSION_ID", "serves-0"]);
        assert_eq!(column("last_update_timestamp"), [15, 15]);
    }
}
