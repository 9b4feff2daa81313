//! Decides which snapshot a name means, when several volumes have had the volume's name (rule O6).

use anyhow::{bail, ensure};
use registry::NameSuffix;
use types::VolumeId;

use super::snapshot::Snapshot;

/// A volume that has or had the name. Lists of them are newest first.
pub(super) struct Holder {
    pub volume: VolumeId,
    /// With the suffix that a rewind adds.
    pub name: String,
    /// Whether the live volume has replaced it, in a rewind or the like.
    pub is_same_database: bool,
    pub snapshots: Vec<Snapshot>,
    /// Those that were deleted, and are still in its index.
    pub deleted: Vec<Snapshot>,
}

type Candidate<'a> = (&'a Holder, &'a Snapshot);

fn is_called(snapshot: &Snapshot, name: &str) -> bool {
    snapshot.name == name || snapshot.key == name
}

fn candidates<'a>(holders: &'a [Holder], name: &str) -> Vec<Candidate<'a>> {
    let all = holders.iter().flat_map(|holder| holder.snapshots.iter().map(move |of| (holder, of)));
    all.filter(|(_, snapshot)| is_called(snapshot, name)).collect()
}

fn choices(candidates: &[Candidate<'_>]) -> String {
    let line = |(holder, Snapshot { key, volume, time, .. }): &Candidate<'_>| {
        format!("\n  {key} --volume {volume}  (taken of {} at {time})", holder.name)
    };
    candidates.iter().map(line).collect()
}

/// The only candidate, or the only one of `volume` if that is given.
fn only<'a>(
    mut candidates: Vec<Candidate<'a>>,
    volume: Option<VolumeId>,
    name: &str,
) -> anyhow::Result<&'a Snapshot> {
    candidates.retain(|(holder, _)| volume.is_none_or(|volume| holder.volume == volume));
    match candidates[..] {
        [(_, snapshot)] => Ok(snapshot),
        [] => bail!("there is no snapshot {name}; see `sixfold snapshot list`"),
        _ => bail!("several snapshots are called {name}; choose one:{}", choices(&candidates)),
    }
}

/// That of the volume that has the name now, or else that of the newest volume.
pub(super) fn to_restore<'a>(
    holders: &'a [Holder],
    volume: &str,
    live: Option<VolumeId>,
    name: &str,
) -> anyhow::Result<&'a Snapshot> {
    let candidates = candidates(holders, name);
    let Some(&(newest, _)) = candidates.first() else {
        let all = holders.iter().flat_map(|holder| &holder.snapshots);
        let mut names: Vec<&str> = all.map(|snapshot| snapshot.name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        let refusal = format!("the backup of volume {volume} cannot restore snapshot {name}");
        ensure!(!names.is_empty(), "{refusal}: it has no snapshots");
        bail!("{refusal}: its snapshots are {}", names.join(", "));
    };
    let named = holders.iter().find(|holder| holder.name == volume).map(|holder| holder.volume);
    let has_it = |id: &VolumeId| candidates.iter().any(|(holder, _)| holder.volume == *id);
    // The user has discarded an undone rewind, so being newer is no reason to prefer it.
    let is_undone = matches!(NameSuffix::split(&newest.name).1, Some(NameSuffix::Undone(_)));
    let chosen = live.or(named).filter(has_it).or((!is_undone).then_some(newest.volume));
    only(candidates, chosen, name)
}

/// The snapshot with this identifier of the RDS API, `CLUSTER.NAME` or `VOLUME_ID.NAME`, among the volumes that its
/// first part names. `recorded` is the volume and key in the API's record, which decide.
pub(super) fn identified<'a>(
    holders: &'a [Holder],
    name: &str,
    recorded: Option<&(VolumeId, String)>,
) -> anyhow::Result<Option<&'a Snapshot>> {
    let all = holders.iter().flat_map(|holder| holder.snapshots.iter().map(move |of| (holder, of)));
    let is_meant = |(_, snapshot): &Candidate<'_>| match recorded {
        Some((volume, key)) => snapshot.volume == *volume && snapshot.key == *key,
        None => snapshot.name.eq_ignore_ascii_case(name),
    };
    let candidates: Vec<_> = all.filter(is_meant).collect();
    (!candidates.is_empty()).then(|| only(candidates, None, name)).transpose()
}

/// That of the live volume, even if its deletion has begun, so that repeating a deletion never takes another one.
/// If that has none, the only one, unless it is of an earlier database of this name.
pub(super) fn to_delete<'a>(
    holders: &'a [Holder],
    live: Option<VolumeId>,
    name: &str,
) -> anyhow::Result<&'a Snapshot> {
    let own = holders.iter().filter(|holder| Some(holder.volume) == live);
    if let Some(begun) = own.flat_map(|holder| &holder.deleted).find(|of| is_called(of, name)) {
        return Ok(begun);
    }
    let candidates = candidates(holders, name);
    let is_elsewhere = |live| candidates.iter().all(|(holder, _)| holder.volume != live);
    if candidates.is_empty() || !live.is_some_and(is_elsewhere) {
        return only(candidates, live, name);
    }
    match candidates[..] {
        [(holder, snapshot)] if holder.is_same_database => Ok(snapshot),
        _ => bail!(needs_id(holders, name)),
    }
}

/// The refusal to delete an earlier volume's snapshot by its name alone.
pub(super) fn needs_id(holders: &[Holder], name: &str) -> String {
    format!(
        "there is no snapshot {name} of the current volume; to delete that of an earlier one, give its id:{}",
        choices(&candidates(holders, name))
    )
}

/// Whether another volume has a snapshot of the same name.
pub(super) fn is_shared(holders: &[Holder], snapshot: &Snapshot) -> bool {
    candidates(holders, &snapshot.name).iter().any(|(holder, _)| holder.volume != snapshot.volume)
}

#[cfg(test)]
mod tests {
    use backup::format::index::Image;

    use super::super::names::Names;
    use super::*;

    const LIVE: Option<VolumeId> = Some(VolumeId(3));

    fn holder(id: u8, name: &str, kept: &[&str], deleted: &[&str]) -> Holder {
        let (volume, names) = (VolumeId(id.into()), Names::default());
        let snapshot = |key: &&str| Snapshot::new(volume, names.of(key), key, &Image::default());
        let [snapshots, deleted] = [kept, deleted].map(|keys| keys.iter().map(snapshot).collect());
        Holder {
            volume,
            name: name.to_owned(),
            is_same_database: name.contains('.'),
            snapshots,
            deleted,
        }
    }

    fn assert_lists(refused: anyhow::Result<&Snapshot>, ids: &[u8]) {
        let message = refused.expect_err("refused").to_string();
        for id in ids {
            assert!(message.contains(&format!("--volume {}", VolumeId((*id).into()))), "{message}");
        }
    }

    #[test]
    fn a_restore_prefers_a_rewound_volume_to_an_older_deleted_one() {
        let holders = [
            holder(3, "main", &[], &[]),
            holder(2, "main.before-1", &["s"], &[]),
            holder(1, "main", &["s"], &[]),
        ];
        for live in [LIVE, None] {
            assert_eq!(to_restore(&holders, "main", live, "s").expect("found").volume, VolumeId(2));
        }
    }

    #[test]
    fn a_restore_takes_an_undone_rewinds_snapshot_only_if_there_is_no_other() {
        let holders = [
            holder(4, "main.undone-2", &["current", "earlier", "alone"], &[]),
            holder(3, "main", &["current"], &[]),
            holder(2, "main.before-1", &["earlier"], &[]),
        ];
        for live in [LIVE, None] {
            let restore = |name| to_restore(&holders, "main", live, name);
            assert_eq!(restore("current").expect("found").volume, VolumeId(3));
            assert_eq!(restore("alone").expect("found").volume, VolumeId(4));
            assert_lists(restore("earlier"), &[4, 2]);
        }
    }

    #[test]
    fn a_deleted_snapshot_is_not_restored_and_the_refusal_has_the_listed_names() {
        let holders =
            [holder(2, "main", &["kept"], &[]), holder(1, "main", &["kept._abc123"], &["gone"])];
        let message = to_restore(&holders, "main", None, "gone").expect_err("deleted").to_string();
        assert!(message.ends_with("its snapshots are kept"), "{message}");
    }

    #[test]
    fn an_identifier_means_what_the_api_has_recorded_or_else_the_only_snapshot() {
        let holders =
            [holder(3, "two", &["s", "One"], &[]), holder(2, "two.before-1", &["s"], &[])];
        let volume = |name: &str, recorded: Option<(VolumeId, String)>| {
            identified(&holders, name, recorded.as_ref()).map(|found| found.map(|one| one.volume))
        };
        assert_eq!(volume("one", None).expect("clear"), Some(VolumeId(3)));
        assert_eq!(volume("absent", None).expect("clear"), None);
        assert_eq!(volume("s", Some((VolumeId(2), "s".into()))).expect("clear"), Some(VolumeId(2)));
        assert!(volume("s", None).is_err());
    }

    #[test]
    fn repeating_a_deletion_never_takes_an_earlier_volumes_snapshot() {
        for earlier in ["main", "main.before-1"] {
            let with =
                |kept, deleted| [holder(3, "main", kept, deleted), holder(2, earlier, &["s"], &[])];
            for holders in [with(&["s"], &[]), with(&[], &["s"]), with(&[], &["s._abc123"])] {
                assert_eq!(to_delete(&holders, LIVE, "s").expect("found").volume, VolumeId(3));
            }
        }
    }

    #[test]
    fn an_earlier_snapshot_is_deleted_by_name_only_if_it_is_the_only_one_and_of_this_database() {
        let with = |earlier: &[&str]| -> Vec<Holder> {
            let earlier =
                earlier.iter().zip([2, 1]).map(|(name, id)| holder(id, name, &["s"], &[]));
            [holder(3, "main", &[], &[])].into_iter().chain(earlier).collect()
        };
        let rewound = with(&["main.before-1"]);
        assert_eq!(to_delete(&rewound, LIVE, "s").expect("found").volume, VolumeId(2));
        assert_lists(to_delete(&with(&["main"]), LIVE, "s"), &[2]);
        assert_lists(to_delete(&with(&["main.before-2", "main.before-1"]), LIVE, "s"), &[2, 1]);
    }

    #[test]
    fn without_a_live_volume_only_an_unambiguous_name_is_deleted() {
        let holders = [holder(2, "main", &["both"], &[]), holder(1, "main", &["both", "one"], &[])];
        assert_eq!(to_delete(&holders, None, "one").expect("found").volume, VolumeId(1));
        assert_lists(to_delete(&holders, None, "both"), &[2, 1]);
    }

    #[test]
    fn two_snapshots_of_one_name_in_a_volume_need_their_keys() {
        let holders = [holder(3, "main", &["s._aaaaaa", "s._bbbbbb"], &[])];
        assert_lists(to_delete(&holders, LIVE, "s"), &[3]);
        assert_lists(to_restore(&holders, "main", LIVE, "s"), &[3]);
        assert_eq!(to_delete(&holders, LIVE, "s._bbbbbb").expect("found").key, "s._bbbbbb");
    }
}
