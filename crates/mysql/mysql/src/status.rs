//! The rows of `information_schema.replica_host_status`. The control plane is asked only when the table is read.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use daemon::relay::ACCEPT_AGAIN_AFTER;
use daemon::topology::{Cached, Listed, list};
use mysql_seam::STATUS_SOCKET;
use registry::{Client, InstanceRole};
use types::NodeId;

use crate::host::served_volume;
use crate::server::listen_in_run;

/// Answers the servers of the instance in `dir` for as long as this process lives.
pub fn start(dir: &Path, name: NodeId, control: Client) -> std::io::Result<()> {
    let (listener, dir, cached) =
        (listen_in_run(dir, STATUS_SOCKET)?, dir.to_owned(), Cached::default());
    let rows = move || {
        let (control, volume) = (control.clone(), served_volume(&dir)?);
        let (heard, age_ms) = cached.get(move || control.instances(volume))?;
        Some(
            list(&heard, age_ms)
                .iter()
                .map(|listed| row(listed, name.as_str()))
                .collect::<String>(),
        )
    };
    let serve = move || {
        for server in listener.incoming() {
            if server
                .and_then(|mut server| server.write_all(rows().unwrap_or_default().as_bytes()))
                .is_err()
            {
                std::thread::sleep(ACCEPT_AGAIN_AFTER);
            }
        }
    };
    std::thread::Builder::new().name("status".to_owned()).spawn(serve).map(drop)
}

/// In the order of the library's columns.
fn row(listed: &Listed<'_>, own_name: &str) -> String {
    let Listed { heartbeat, session_id, durable, is_current, age_ms, .. } = listed;
    let heard =
        UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_millis(*age_ms));
    format!(
        "{}\t{session_id}\t{}\t{}\t{}\t{}\t{}\n",
        heartbeat.name,
        insight::cpu_percent_of(heartbeat, own_name),
        durable.map_or(0, |lsn| lsn.0),
        u8::from(
            *is_current && (heartbeat.role == InstanceRole::Writer || heartbeat.lag_ms.is_some())
        ),
        heartbeat.lag_ms.unwrap_or(0),
        heard.as_secs()
    )
}
