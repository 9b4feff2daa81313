//! Starts a development cluster's agent.

use std::time::{Duration, Instant};

use registry::{Client, ClusterChange, ClusterPhase, DbState};
use system::{say, signals};

use crate::directory::names::{AGENT, MAIN_VOLUME};
use crate::members::member;
use crate::supervisor::parent::Supervisor;

/// The database works without the agent, so `dev up` waits for it no longer.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Starts the agent and waits until it shows `main`. Its members run, so that is not stopped any more.
pub(crate) fn start(supervisor: &mut Supervisor) -> anyhow::Result<()> {
    let control = Client::new(supervisor.saved.control());
    if control.cluster(MAIN_VOLUME).is_ok_and(|it| it.cluster.phase == ClusterPhase::Stopped) {
        control.change_cluster(MAIN_VOLUME, vec![ClusterChange::Start])?;
    }
    supervisor.start(member::find(&supervisor.saved, AGENT)?)?;
    let has_volume = control.volumes().is_ok_and(|all| all.iter().any(|it| it.name == MAIN_VOLUME));
    let is_shown = || {
        let is_heard =
            control.hosts().is_ok_and(|all| all.iter().any(|it| it.seen_ms_ago.is_some()));
        is_heard && control.cluster(MAIN_VOLUME).is_ok_and(|it| it.state != DbState::Modifying)
    };
    let begun = Instant::now();
    while has_volume && signals::requests() == 0 && !is_shown() {
        if supervisor.end_of(AGENT).is_some() || begun.elapsed() > READY_WITHIN {
            say(&format!(
                "warning: the agent is not ready; see {}",
                supervisor.layout.log(AGENT).display()
            ));
            break;
        }
        supervisor.turn()?;
    }
    Ok(())
}
