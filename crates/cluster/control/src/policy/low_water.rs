//! Which volumes have no writer to move their low-water mark, and what their replicas hold back (rule C38). Pure.

use registry::{IdleVolume, InstanceRole, InstanceState};
use types::Lsn;

use crate::health::liveness::DOWN_AFTER;
use crate::policy::failover::{Scene, Seen};

/// The volume as its nodes are told of it, if it is idle.
pub(crate) fn idle(scene: &Scene<'_>) -> Option<IdleVolume> {
    // Followers, restores and imports send no heartbeats, so the nodes' word counts too. A new leader may not have
    // heard every replica yet.
    if !scene.volume.initialized || scene.nodes.silent.min(scene.listened) < DOWN_AFTER {
        return None;
    }
    let may_read = |seen: &&Seen<'_>| {
        use InstanceState::{Idle, Retired, Stopped};
        seen.silent < DOWN_AFTER && !matches!(seen.beat.state(), Idle | Retired | Stopped)
    };
    let readers = || scene.instances.iter().filter(may_read).map(|seen| seen.beat);
    if readers().any(|beat| beat.role == InstanceRole::Writer) {
        return None;
    }
    // A replica that has not said where it reads may need everything.
    let hold = readers().map(|beat| beat.reads_from.unwrap_or(Lsn::ZERO)).min();
    Some(IdleVolume::new(scene.volume.id, hold))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use registry::InstanceHeartbeat;

    use super::*;
    use crate::fixtures::{self, VOLUME};
    use crate::health::heartbeats::DataPath;
    use crate::store::state::VolumeRecord;

    const LONG: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_secs(9);

    fn beat(role: InstanceRole, state: &str, reads_from: Option<u64>) -> InstanceHeartbeat {
        let first = InstanceHeartbeat::first("i".to_owned(), role, VOLUME);
        InstanceHeartbeat { state: state.to_owned(), reads_from: reads_from.map(Lsn), ..first }
    }

    fn scene<'a>(
        volume: &'a VolumeRecord,
        heard: &[(&'a InstanceHeartbeat, Duration)],
    ) -> Scene<'a> {
        let instances =
            heard.iter().map(|&(beat, silent)| Seen { beat, silent, hold: None }).collect();
        let nodes = DataPath {
            silent: LONG,
            awaited: LONG,
            cut_off: LONG,
            connected: 0,
            hung_up: 0,
            reached: 0,
        };
        Scene {
            volume,
            instances,
            nodes,
            ordered: None,
            listened: LONG,
            unmet: [].into(),
            cluster: None,
        }
    }

    #[test]
    fn a_volume_is_idle_only_when_nobody_has_heard_a_writer() {
        let volume = fixtures::volume();
        let free = Some(IdleVolume::new(VOLUME, None));
        assert_eq!(idle(&scene(&volume, &[])), free);
        for (state, silent, is_idle) in [
            ("ready", SHORT, false),
            ("opening", SHORT, false),
            ("stopped", SHORT, true),
            ("ready", LONG, true),
        ] {
            let writer = beat(InstanceRole::Writer, state, None);
            assert_eq!(idle(&scene(&volume, &[(&writer, silent)])) == free, is_idle, "{state}");
        }
        let mut followed = scene(&volume, &[]);
        followed.nodes.silent = SHORT;
        assert_eq!(idle(&followed), None);
        assert_eq!(idle(&Scene { listened: SHORT, ..scene(&volume, &[]) }), None, "a new leader");
        let unfinished = VolumeRecord { initialized: false, ..fixtures::volume() };
        assert_eq!(idle(&scene(&unfinished, &[])), None);
    }

    #[test]
    fn living_replicas_hold_the_mark_back() {
        let volume = fixtures::volume();
        let hold = |heard: &[(&InstanceHeartbeat, Duration)]| {
            idle(&scene(&volume, heard)).expect("idle").hold
        };
        let [near, far, new] =
            [Some(90), Some(20), None].map(|at| beat(InstanceRole::Replica, "ready", at));
        assert_eq!(hold(&[(&near, SHORT), (&far, SHORT)]), Some(Lsn(20)));
        assert_eq!(hold(&[(&near, SHORT), (&far, LONG)]), Some(Lsn(90)));
        assert_eq!(hold(&[(&near, SHORT), (&new, SHORT)]), Some(Lsn::ZERO));
    }
}
