//! An instance that runs no server, and waits to be promoted (rule `standby-takes-no-reads`). A promotion starts from the
//! volume, so it loses nothing by that.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::{ReplicaHeartbeat, role};
use registry::InstanceState;

use super::pin::Pins;
use super::servers::check;
use crate::host::Host;
use crate::storage::Members;

const LOOK_EVERY: Duration = Duration::from_millis(20);
const SURVEY_EVERY: Duration = Duration::from_millis(250);

/// The error says why it has ended.
pub fn run(host: &Host<'_>, heartbeat: &ReplicaHeartbeat<Pins>) -> anyhow::Result<Infallible> {
    let volume = role::read(host, heartbeat.volume())?;
    let members = Arc::new(Members::new(&host.config.party(&volume), volume));
    tracing::info!(
        "standing by; a {} instance that does not write takes no clients",
        host.programs.name()
    );
    loop {
        // It is ready only once storage has answered it.
        if members.survey(members.durable()).is_ok() {
            let at = members.durable();
            heartbeat.follow(Pins { current: at, oldest: at, members: Arc::clone(&members) });
            heartbeat.set(|beat| beat.set_state(InstanceState::Ready));
        }
        let surveyed = Instant::now();
        while surveyed.elapsed() < SURVEY_EVERY {
            check(heartbeat)?;
            std::thread::sleep(LOOK_EVERY);
        }
    }
}
