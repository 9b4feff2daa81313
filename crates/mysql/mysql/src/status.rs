//! The rows of `information_schema.replica_host_status`. The control plane is asked only when the table is read.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use daemon::relay::ACCEPT_AGAIN_AFTER;
use daemon::topology::{Cached, Listed, list};
use mysql_seam::{Board, STATUS_SOCKET, SharedBoard};
use registry::{Client, InstanceRole};
use types::NodeId;

use crate::catalog::lock;
use crate::host::{Shared, served_volume};
use crate::server::listen_in_run;

/// Answers the servers of the instance in `dir` for as long as this process lives.
pub fn start(
    dir: &Path,
    name: NodeId,
    control: Client,
    shared: Arc<Shared>,
) -> std::io::Result<()> {
    let (listener, dir, cached) =
        (listen_in_run(dir, STATUS_SOCKET)?, dir.to_owned(), Cached::default());
    let rows = move |server: &UnixStream| {
        let board = board_of(server, &shared);
        let (control, volume) = (control.clone(), served_volume(&dir)?);
        let (heard, age_ms) = cached.get(move || control.instances(volume))?;
        Some(
            list(&heard, age_ms)
                .iter()
                .map(|listed| row(listed, name.as_str(), board.as_deref().map(|board| &**board)))
                .collect::<String>(),
        )
    };
    let serve = move || {
        for server in listener.incoming() {
            if server
                .and_then(|mut server| {
                    let rows = rows(&server).unwrap_or_default();
                    server.write_all(rows.as_bytes())
                })
                .is_err()
            {
                std::thread::sleep(ACCEPT_AGAIN_AFTER);
            }
        }
    };
    std::thread::Builder::new().name("status".to_owned()).spawn(serve).map(drop)
}

/// A replica may run several servers.
fn board_of(server: &UnixStream, shared: &Shared) -> Option<Arc<SharedBoard>> {
    let pid = rustix::net::sockopt::socket_peercred(server).ok()?.pid.as_raw_nonzero().get();
    let servers = lock(&shared.servers);
    servers.iter().rfind(|(known, _)| known.cast_signed() == pid)?.1.upgrade()
}

/// In the order of the library's columns. A replica's own row is about the server that asks (rule M20).
fn row(listed: &Listed<'_>, own_name: &str, board: Option<&Board>) -> String {
    let Listed { heartbeat, session_id, durable, is_current, age_ms, .. } = listed;
    let is_writer = heartbeat.role == InstanceRole::Writer;
    let (follows, lag_ms) = match board.filter(|_| heartbeat.name == own_name && !is_writer) {
        Some(own) => {
            let is_cut_off = own.has_stopped.load(Relaxed) || own.is_lag_unknown.load(Relaxed);
            (!is_cut_off, own.lag_ms.load(Relaxed))
        }
        None => (is_writer || heartbeat.lag_ms.is_some(), heartbeat.lag_ms.unwrap_or(0)),
    };
    let heard =
        UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_millis(*age_ms));
    format!(
        "{}\t{session_id}\t{}\t{}\t{}\t{}\t{}\n",
        heartbeat.name,
        insight::cpu_percent_of(heartbeat, own_name),
        durable.map_or(0, |lsn| lsn.0),
        u8::from(*is_current && follows),
        lag_ms,
        heard.as_secs()
    )
}
