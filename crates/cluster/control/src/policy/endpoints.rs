//! Where clients of a volume are led: who writes and who reads, as records and heartbeats tell. Pure.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use registry::{Endpoints, InstanceHeartbeat, InstanceRole, InstanceState, ServerAt};

use crate::health::liveness::STALE_AFTER;
use crate::store::state::VolumeRecord;

/// The servers of `volume`. `declared` is the newest epoch whose writer has said that it works, and `heard`
/// what instances told last and how long ago; `running` is how long this process has listened to them.
pub(crate) fn endpoints<'a>(
    volume: &VolumeRecord,
    declared: u64,
    heard: impl Iterator<Item = (&'a InstanceHeartbeat, Duration)>,
    running: Duration,
) -> Endpoints {
    let settled = running >= STALE_AFTER;
    let mut found = Endpoints { epoch: volume.epoch, settled, ..Endpoints::default() };
    let heard: Vec<_> = heard.filter(|(beat, _)| beat.volume == volume.id).collect();
    let is_written = heard.iter().any(|(beat, ago)| {
        volume.writer.as_ref() == Some(&beat.name)
            && *ago < STALE_AFTER
            && writes(beat, volume.epoch, declared)
    });
    for (beat, ago) in heard {
        if volume.writer.as_ref() == Some(&beat.name) {
            found.writer = Some(server(beat, writes(beat, volume.epoch, declared), None));
        } else if beat.role == InstanceRole::Replica {
            let well = beat.state() == InstanceState::Ready && ago < STALE_AFTER;
            // Routers end the sessions of such a replica (rule C302).
            let is_lost = ago >= STALE_AFTER || beat.state() == InstanceState::Hung;
            let left_behind = (is_lost && is_written).then_some(ServerAt::LEFT_BEHIND_MS);
            found.replicas.push(server(beat, well, left_behind.or(beat.lag_ms)));
        }
    }
    found.replicas.sort_by(|a, b| a.name.cmp(&b.name));
    let mut hasher = DefaultHasher::new();
    found.hash(&mut hasher);
    Endpoints { number: hasher.finish(), ..found }
}

/// The same with the replicas that are unfit shown as not ready (rule C285).
pub(crate) fn without_unfit(mut found: Endpoints, is_unfit: impl Fn(&str) -> bool) -> Endpoints {
    let mut hasher = DefaultHasher::new();
    found.number.hash(&mut hasher);
    for replica in found.replicas.iter_mut().filter(|it| it.ready && is_unfit(&it.name)) {
        replica.ready = false;
        replica.name.hash(&mut hasher);
        found.number = hasher.finish();
    }
    found
}

fn server(beat: &InstanceHeartbeat, ready: bool, lag_ms: Option<u64>) -> ServerAt {
    let (name, address) = (beat.name.clone(), beat.endpoint.clone());
    let lag_ms = lag_ms.map(|lag| lag.checked_next_power_of_two().unwrap_or(u64::MAX));
    ServerAt { name, address, ready, lag_ms }
}

/// Whether the writer works in the current epoch. It declares that as soon as it does; its heartbeat follows
/// up to a second later, and may still be the one of before.
fn writes(beat: &InstanceHeartbeat, epoch: u64, declared: u64) -> bool {
    match beat.state() {
        // One that is still being promoted is ready to read.
        InstanceState::Ready if beat.epoch == epoch && beat.role == InstanceRole::Writer => true,
        InstanceState::Fenced
        | InstanceState::Stopping
        | InstanceState::Stopped
        | InstanceState::Retired
        | InstanceState::Idle
            if beat.epoch == epoch =>
        {
            false
        }
        _ => declared == epoch,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, VOLUME};

    const LONG: Duration = Duration::from_secs(60);
    const NOW: Duration = Duration::ZERO;

    fn volume(epoch: u64, writer: &str) -> VolumeRecord {
        VolumeRecord { epoch, writer: Some(writer.to_owned()), ..fixtures::volume() }
    }

    fn beat(name: &str, role: InstanceRole, epoch: u64, state: &str) -> InstanceHeartbeat {
        let first = InstanceHeartbeat::first(name.to_owned(), role, VOLUME);
        let endpoint = format!("{name}:5432");
        InstanceHeartbeat { epoch, state: state.to_owned(), endpoint, ..first }
    }

    fn look(
        volume: &VolumeRecord,
        declared: u64,
        beats: &[(InstanceHeartbeat, Duration)],
    ) -> Endpoints {
        endpoints(volume, declared, beats.iter().map(|(beat, ago)| (beat, *ago)), LONG)
    }

    #[test]
    fn the_writer_is_ready_when_it_says_so_of_the_current_epoch() {
        let ready = |state, beat_epoch, declared| {
            let beat = beat("w", InstanceRole::Writer, beat_epoch, state);
            look(&volume(4, "w"), declared, &[(beat, LONG)]).writer.expect("heard").ready
        };
        assert!(ready("ready", 4, 0), "silence does not end a writer");
        assert!(ready("starting", 4, 4), "declared, its heartbeat is late");
        assert!(ready("ready", 3, 4));
        assert!(!ready("ready", 3, 3), "opening again");
        assert!(!ready("opening", 4, 3));
        assert!(!ready("stopping", 4, 4) && !ready("retired", 4, 4) && !ready("idle", 4, 4));
        assert!(ready("stopped", 3, 4), "the stop was of the life before");
        let promoted = beat("w", InstanceRole::Replica, 4, "ready");
        let found = look(&volume(4, "w"), 3, &[(promoted, NOW)]);
        assert!(!found.writer.expect("heard").ready, "it does not write yet");
    }

    #[test]
    fn a_promoted_replica_is_the_writer_and_the_old_writer_is_nobody() {
        let beats = [
            (beat("r", InstanceRole::Replica, 4, "ready"), NOW),
            (beat("w", InstanceRole::Writer, 4, "ready"), NOW),
        ];
        let before = look(&volume(4, "w"), 4, &beats);
        assert_eq!((before.writer.expect("w").name.as_str(), before.replicas.len()), ("w", 1));
        let during = look(&volume(5, "r"), 4, &beats);
        let writer = during.writer.expect("heard");
        assert_eq!((writer.name.as_str(), writer.ready, during.replicas.len()), ("r", false, 0));
        assert!(look(&volume(5, "r"), 5, &beats).writer.expect("heard").ready);
    }

    #[test]
    fn a_replica_is_left_behind_only_while_a_writer_works() {
        let is_left = |(state, ago), (writers_state, writers_ago)| {
            let beats = [
                (beat("r", InstanceRole::Replica, 4, state), ago),
                (beat("w", InstanceRole::Writer, 4, writers_state), writers_ago),
            ];
            look(&volume(4, "w"), 4, &beats).replicas[0].lag_ms == Some(ServerAt::LEFT_BEHIND_MS)
        };
        let works = ("ready", NOW);
        assert!(is_left(("ready", LONG), works) && is_left(("hung", NOW), works));
        assert!(!is_left(works, works) && !is_left(("starting", NOW), works));
        assert!(!is_left(("hung", NOW), ("ready", LONG)) && !is_left(("hung", NOW), ("idle", NOW)));
    }

    #[test]
    fn replicas_are_well_while_heard_and_ready_and_the_number_tells_only_changes() {
        let replica = |state, lag_ms, ago| {
            let beat = beat("r", InstanceRole::Replica, 4, state);
            look(&volume(4, "w"), 4, &[(InstanceHeartbeat { lag_ms, ..beat }, ago)])
        };
        let well = replica("ready", Some(9), NOW);
        assert_eq!((well.replicas[0].ready, well.replicas[0].lag_ms), (true, Some(16)));
        assert_eq!(well, replica("ready", Some(12), Duration::from_secs(1)));
        for other in [
            replica("ready", Some(17), NOW),
            replica("starting", Some(9), NOW),
            replica("ready", Some(9), STALE_AFTER),
        ] {
            assert_ne!(well.number, other.number);
        }
        let beat = beat("r", InstanceRole::Replica, 4, "ready");
        assert!(!endpoints(&volume(4, "w"), 4, [(&beat, NOW)].into_iter(), NOW).settled);
    }
}
