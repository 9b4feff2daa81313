//! Decisions about replicas, pure: who may attach, and what they hold back.
//!
//! A replica reads pages as of where it has replayed to, so the low-water mark may not pass that. The
//! hold is bounded twice (C17): it ends with the replica's heartbeats, and where it is too far behind,
//! unless [`holds`] extends it.

use std::time::Duration;

use registry::{
    Hold, InstanceHeartbeat, InstanceRole, InstanceState, Problem, ProblemCode, WriterSeen,
};
use types::{Lsn, REPLICA_BEHIND_BYTES_MAX, VolumeId};

use crate::error::problem;
use crate::health::liveness::DOWN_AFTER;
use crate::policy::holds;
use crate::store::state::VolumeRecord;

/// Replicas of one volume.
const REPLICAS_MAX: usize = 15;
/// A replica that a new leader has not heard may be alive for so long.
const UNHEARD_FOR: Duration = DOWN_AFTER;

/// An instance, and how long ago it was heard.
type Heard<'a> = (&'a InstanceHeartbeat, Duration);

fn lives((beat, silent): &Heard<'_>) -> bool {
    *silent < DOWN_AFTER && beat.state() != InstanceState::Stopped
}

/// Refuses a name that another living instance has. One that comes back to its directory on its host is the same,
/// however it ended.
pub(crate) fn check_name(new: &InstanceHeartbeat, heard: &[Heard<'_>]) -> Result<(), Problem> {
    let place = |beat: &InstanceHeartbeat| {
        let host = beat.endpoint.rsplit_once(':').map(|(host, _)| host.to_owned());
        (host, beat.data_dir.clone())
    };
    let living = heard.iter().filter(|one| lives(one)).map(|(beat, _)| *beat);
    let mut others = living.filter(|beat| beat.name == new.name && place(beat) != place(new));
    let Some(other) = others.next() else { return Ok(()) };
    let message = format!(
        "the name {} is in use by the instance at {}; choose another name, or stop that instance",
        new.name, other.endpoint
    );
    Err(problem(ProblemCode::InUse, message))
}

/// Whether a replica may attach to the volume.
pub(crate) fn admit(
    volume: &VolumeRecord,
    new: &InstanceHeartbeat,
    heard: &[Heard<'_>],
) -> Result<(), Problem> {
    let name = &volume.name;
    if !volume.initialized {
        let message =
            format!("volume {name} holds no database yet; start a writer first, then replicas");
        return Err(problem(ProblemCode::NotReady, message));
    }
    check_name(new, heard)?;
    let others = || {
        let living = heard.iter().filter(|one| lives(one)).map(|(beat, _)| *beat);
        living.filter(|beat| beat.name != new.name)
    };
    let replicas = others()
        .filter(|other| other.volume == volume.id && other.role == InstanceRole::Replica)
        .count();
    if replicas >= REPLICAS_MAX {
        let message = format!(
            "volume {name} already has {replicas} replicas, which is the maximum; stop one first"
        );
        return Err(problem(ProblemCode::InUse, message));
    }
    Ok(())
}

/// The volume's current writer, while it is heard.
pub(crate) fn writer(volume: VolumeId, epoch: u64, heard: &[Heard<'_>]) -> Option<WriterSeen> {
    let current = |beat: &&InstanceHeartbeat| {
        (beat.volume, beat.epoch, beat.role) == (volume, epoch, InstanceRole::Writer)
    };
    let beat = heard.iter().filter(|one| lives(one)).map(|(beat, _)| *beat).find(current)?;
    Some(WriterSeen {
        endpoint: beat.endpoint.clone(),
        relay: beat.relay.clone(),
        epoch,
        state: beat.state.clone(),
        low_water_mark: beat.low_water_mark,
    })
}

/// The volume's durable point, while a writer is heard.
pub(crate) fn durable(volume: VolumeId, heard: &[Heard<'_>]) -> Option<Lsn> {
    let living = heard.iter().filter(|one| lives(one) && one.0.volume == volume);
    living.filter_map(|(beat, _)| beat.vdl).max()
}

/// The lowest position as of which a living replica, not too far behind, may still read. While some may not
/// have been heard yet in this life of the process, the mark stays where it is.
pub(crate) fn hold<'a>(
    volume: VolumeId,
    heard: &[Heard<'_>],
    reported: impl Fn(&str) -> Option<&'a Hold>,
    age: Duration,
) -> Option<Lsn> {
    let living = || {
        let living = heard.iter().filter(|one| lives(one)).map(|(beat, _)| *beat);
        living.filter(|beat| beat.volume == volume)
    };
    let durable = durable(volume, heard).unwrap_or(Lsn::ZERO);
    let replicas = living().filter(|beat| beat.role == InstanceRole::Replica);
    let held = replicas.filter_map(|beat| {
        let is_near = |at: &Lsn| at.0.saturating_add(REPLICA_BEHIND_BYTES_MAX) >= durable.0;
        beat.reads_from
            .filter(|at| is_near(at) || reported(&beat.name).is_some_and(holds::is_extended))
    });
    let mark = living().filter_map(|beat| beat.low_water_mark).filter(|_| age < UNHEARD_FOR);
    held.chain(mark).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, VOLUME};

    fn replica(name: &str, replayed: u64) -> InstanceHeartbeat {
        let first = InstanceHeartbeat::first(name.to_owned(), InstanceRole::Replica, VOLUME);
        let (reads_from, data_dir) = (Some(Lsn(replayed)), format!("/{name}"));
        InstanceHeartbeat { reads_from, data_dir, ..first }
    }

    fn volume(initialized: bool) -> VolumeRecord {
        VolumeRecord { initialized, ..fixtures::volume() }
    }

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn the_lowest_living_replica_holds_back_unless_it_is_silent_or_too_far_behind() {
        let writer = InstanceHeartbeat {
            vdl: Some(Lsn(REPLICA_BEHIND_BYTES_MAX + 500)),
            ..InstanceHeartbeat::first("writer".to_owned(), InstanceRole::Writer, VOLUME)
        };
        let (far, near, next) = (replica("a", 499), replica("b", 500), replica("c", 600));
        let hold = |silent| {
            let heard = [(&writer, NOW), (&far, NOW), (&near, silent), (&next, NOW)];
            hold(VOLUME, &heard, |_| None, UNHEARD_FOR)
        };
        assert_eq!(hold(NOW), Some(Lsn(500)));
        assert_eq!(hold(DOWN_AFTER), Some(Lsn(600)));
        let near = [(&near, NOW)];
        assert_eq!(
            super::hold(VolumeId(8), &near, |_| None, UNHEARD_FOR),
            None,
            "another volume's"
        );
        let writer = InstanceHeartbeat { low_water_mark: Some(Lsn(90)), ..writer };
        let heard = [(&writer, NOW)];
        assert_eq!(
            super::hold(VOLUME, &heard, |_| None, NOW),
            Some(Lsn(90)),
            "replicas may be there"
        );
        assert_eq!(super::hold(VOLUME, &heard, |_| None, UNHEARD_FOR), None);
    }

    #[test]
    fn a_replica_with_limits_of_its_own_holds_back_from_any_distance_unless_it_is_silent() {
        let writer = InstanceHeartbeat {
            vdl: Some(Lsn(100 * REPLICA_BEHIND_BYTES_MAX)),
            ..InstanceHeartbeat::first("writer".to_owned(), InstanceRole::Writer, VOLUME)
        };
        let (released, reports) = (replica("released", 400), replica("reports", 500));
        let hold = |silent, reported: &Hold| {
            let heard = [(&writer, NOW), (&released, NOW), (&reports, silent)];
            hold(VOLUME, &heard, |name| (name == "reports").then_some(reported), UNHEARD_FOR)
        };
        let mut reported = holds::tests::of_report();
        assert_eq!(hold(NOW, &reported), Some(Lsn(500)));
        assert_eq!(hold(DOWN_AFTER, &reported), None);
        reported.replay = registry::ReplayState::Stalled;
        assert_eq!(hold(NOW, &reported), None);
    }

    #[test]
    fn a_name_and_the_sixteenth_place_are_refused_and_whoever_comes_back_is_not() {
        let replicas: Vec<_> = (0..15).map(|n| replica(&format!("replica-{n}"), 8)).collect();
        let heard: Vec<Heard<'_>> = replicas.iter().map(|beat| (beat, NOW)).collect();
        let code = |heard: &[Heard<'_>], new: &InstanceHeartbeat| {
            admit(&volume(true), new, heard).map_err(|problem| problem.code)
        };
        assert_eq!(code(&heard, &replica("one-more", 8)), Err(ProblemCode::InUse));
        assert_eq!(code(&heard[1..], &replica("one-more", 8)), Ok(()));
        assert_eq!(code(&heard, &replicas[3]), Ok(()), "it comes back");
        let elsewhere = InstanceHeartbeat { data_dir: "/x".to_owned(), ..replicas[3].clone() };
        assert_eq!(code(&heard[..5], &elsewhere), Err(ProblemCode::InUse));
        let refused = admit(&volume(false), &replicas[0], &[]).map_err(|problem| problem.code);
        assert_eq!(refused, Err(ProblemCode::NotReady));
    }
}
