//! What a region's role means for its volumes (rules C51, C54 and C56). Pure.

use registry::{
    CreateVolume, FOLLOWER, GlobalConfig, KeptVolume, NameSuffix, Problem, ProblemCode,
    RESTORE_WRITER,
};
use types::{Lsn, NodeId, VolumeId};

use crate::error::problem;
use crate::policy::volumes;
use crate::store::membership::{Membership, Phase};
use crate::store::state::{Change, State, VolumeRecord};

/// Longest part of a volume's name that the name of its unreplicated commits begins with.
const BASE_NAME_MAX: usize = 40;

/// The global databases that this cluster is a region of.
pub(crate) fn active(state: &State) -> impl Iterator<Item = &Membership> {
    state.globals.values().filter(|record| record.phase != Phase::Detached)
}

/// The global database that a volume belongs to.
pub(crate) fn of_volume(state: &State, volume: VolumeId) -> Option<&Membership> {
    active(state).find(|record| record.volume == volume)
}

/// The global database of this name or id, or whose volume has this name.
pub(crate) fn named<'a>(state: &'a State, name: &str) -> Option<&'a Membership> {
    let found = active(state).find(|of| of.config.name == name || of.config.id == name);
    found.or_else(|| active(state).find(|of| of.own.volume == name))
}

pub(crate) fn is_seeded(state: &State, record: &Membership) -> bool {
    state.volumes.get(&record.volume).is_some_and(|volume| volume.initialized)
}

/// Refuses what would change one region's volume behind the others' backs.
pub(crate) fn check_independent(state: &State, id: VolumeId, what: &str) -> Result<(), Problem> {
    let Some(Membership { config, own, .. }) = of_volume(state, id) else { return Ok(()) };
    let message = format!(
        "volume {} belongs to global database {} and cannot be {what}; detach it first with \
         `sixfold global remove-region {} --name {1}`",
        own.volume, config.name, own.name
    );
    Err(problem(ProblemCode::InUse, message))
}

/// Refuses an instance that wants to write a volume which belongs to its follower, or soon will.
pub(crate) fn check_writable(state: &State, id: VolumeId) -> Result<(), Problem> {
    let volume = state.volume(id)?;
    let detached = || state.globals.values().find(|record| record.volume == id);
    let Some(record) = of_volume(state, id).or_else(detached) else {
        if volume.writer.as_deref() != Some(FOLLOWER) {
            return Ok(());
        }
        let message = format!(
            "volume {} was a secondary of a global database that the control store no longer \
             lists; clone it to use its data, or delete it and add the region again",
            volume.name
        );
        return Err(problem(ProblemCode::Invalid, message));
    };
    let (name, primary) = (&volume.name, record.config.primary());
    match &record.phase {
        Phase::Primary | Phase::Detached => Ok(()),
        // Clients of every version retry after this code.
        Phase::Draining { to } => Err(problem(
            ProblemCode::TooFewNodes,
            format!("volume {name} is switching over to region {to}; retry"),
        )),
        _ => Err(problem(
            ProblemCode::Fenced,
            format!("volume {name} is read-only in this region; the primary region is {primary}"),
        )),
    }
}

/// The changes that store a region's next record. A volume that its follower takes over gets a new epoch at once, so
/// that its writer hears of that even while no node can open it.
pub(crate) fn store(state: &State, mut next: Membership) -> Result<Vec<Change>, Problem> {
    let Some(volume) = state.volumes.get(&next.volume) else {
        return Ok(vec![Change::Global(Box::new(next))]);
    };
    let mut changes = Vec::new();
    let limited = with_shared_limit(state, volume, &next);
    let volume = limited.as_ref().unwrap_or(volume);
    if next.phase.is_held() && volume.writer.as_deref() != Some(FOLLOWER) {
        let (epoch, writer) = (volume.epoch + 1, Some(FOLLOWER.to_owned()));
        changes.push(Change::Volume(VolumeRecord {
            epoch,
            writer,
            switch: None,
            ..volume.clone()
        }));
    } else if next.phase == Phase::Detached && !volume.initialized {
        // An incomplete copy is of no use. The out-of-date one that it was to replace gets its name back.
        changes.extend(delete_as_set_aside(state, volume)?);
        let at = next.kept.iter().position(|kept| kept.unreplicated_after.is_none());
        if let Some(old) = at.and_then(|at| state.volumes.get(&next.kept.remove(at).id)) {
            let (name, epoch) = (volume.name.clone(), old.epoch + 1);
            changes.push(Change::Volume(VolumeRecord { name, epoch, ..old.clone() }));
            next.volume = old.id;
        }
    } else {
        changes.extend(limited.map(Change::Volume));
    }
    changes.push(Change::Global(Box::new(next)));
    Ok(changes)
}

/// The volume with the size limit of a new version of the configuration, if it has another (rule C57). A new term alone
/// changes nothing: 0.2.0 did not keep the configuration's limit up to date.
fn with_shared_limit(
    state: &State,
    volume: &VolumeRecord,
    next: &Membership,
) -> Option<VolumeRecord> {
    let (before, now) = (&state.globals.get(&next.config.id)?.config, &next.config);
    let is_revised = now.term_id() == before.term_id() && now.revision > before.revision;
    let is_new = now.limit_bytes != before.limit_bytes || (is_revised && next.is_secondary());
    let (limit_bytes, revision) = (now.limit_bytes, volume.revision + 1);
    (is_new && limit_bytes != volume.limit_bytes).then(|| VolumeRecord {
        limit_bytes,
        revision,
        ..volume.clone()
    })
}

/// Refuses a master user or password anywhere but in an undisturbed primary, whose log takes it to the others.
pub(crate) fn check_takes_master(record: &Membership) -> Result<(), Problem> {
    let (name, global, primary) =
        (&record.own.volume, &record.config.name, record.config.primary());
    let message = match record.phase {
        Phase::Primary => return Ok(()),
        Phase::Following => format!(
            "cluster {name} is a secondary of global database {global}, and gets its master user \
             and password from region {primary}; set them there"
        ),
        _ => format!("the primary of global database {global} is changing; retry afterwards"),
    };
    Err(problem(ProblemCode::NotReady, message))
}

/// An empty volume that only its follower may open.
pub(crate) fn empty_volume(
    state: &State,
    config: &GlobalConfig,
    (name, id): (&str, VolumeId),
    alive: impl Fn(NodeId) -> bool,
) -> Result<VolumeRecord, Problem> {
    volumes::check_name(name)?;
    let (group_bytes, limit_bytes) = (Some(config.group_bytes), config.limit_bytes);
    let request = CreateVolume { name: name.to_owned(), group_bytes, limit_bytes };
    match volumes::create(state, &request, &config.engine, id, alive)? {
        (_, Some(Change::Volume(volume))) => {
            Ok(VolumeRecord { writer: Some(FOLLOWER.to_owned()), ..volume })
        }
        _ => {
            let message = format!(
                "that cluster already has a volume {name}; delete it, or give the new one another \
                 name with --region-volume"
            );
            Err(problem(ProblemCode::InUse, message))
        }
    }
}

/// The name with which instances take a volume for one that a rewind has replaced, and look their name up again.
fn set_aside_name(state: &State, base: &str) -> String {
    let names = state.volumes.values().map(|volume| &volume.name);
    let names = names.chain(state.deleted.values().map(|deleted| &deleted.name));
    let suffixes = names.map(|name| NameSuffix::split(name)).filter(|(of, _)| *of == base);
    let last = suffixes.filter_map(|(_, suffix)| suffix?.number()).max().unwrap_or(0);
    format!("{base}{}", NameSuffix::Before(last.saturating_add(1)))
}

fn delete_as_set_aside(state: &State, volume: &VolumeRecord) -> Result<Vec<Change>, Problem> {
    let mut changes = volumes::delete(state, volume.id, None, true)?;
    if let Some(Change::Deleted(deleted)) = changes.first_mut() {
        deleted.name = set_aside_name(state, &volume.name);
    }
    Ok(changes)
}

/// Gives a region an empty volume under the same name. The old one ends at `end`; it is set aside if it is complete.
pub(crate) fn replace(
    state: &State,
    record: &Membership,
    (unreplicated_after, end): (Option<Lsn>, Lsn),
    id: VolumeId,
    alive: impl Fn(NodeId) -> bool,
) -> Result<Vec<Change>, Problem> {
    let old = state.volume(record.volume)?;
    let mut next = record.with_empty(id);
    next.kept
        .retain(|kept| !state.deleted.contains_key(&kept.id) || kept.unreplicated_after.is_some());
    let mut changes = if old.initialized {
        let aside = set_aside_name(state, &old.name);
        let name = unreplicated_after.map_or(aside.clone(), |_| unreplicated_name(state, record));
        next.kept.push(KeptVolume { id: old.id, name, unreplicated_after, end });
        vec![Change::Volume(VolumeRecord { name: aside, epoch: old.epoch + 1, ..old.clone() })]
    } else {
        delete_as_set_aside(state, old)?
    };
    let mut planned = state.clone();
    changes.iter().cloned().for_each(|change| planned.apply(change));
    // The follower retries after this code, until the nodes have been upgraded.
    let temporary = |refusal: Problem| match refusal.code {
        ProblemCode::Mismatch => Problem { code: ProblemCode::TooFewNodes, ..refusal },
        _ => refusal,
    };
    let new = empty_volume(&planned, &record.config, (&old.name, id), alive).map_err(temporary)?;
    changes.extend([Change::Volume(new), Change::Global(Box::new(next))]);
    Ok(changes)
}

fn unreplicated_name(state: &State, record: &Membership) -> String {
    let base: String = record.own.volume.chars().take(BASE_NAME_MAX).collect();
    let is_free = |name: &String| {
        state.volumes.values().all(|volume| volume.name != *name)
            && record.kept.iter().all(|kept| kept.name != *name)
    };
    let mut names = (1_u64..).map(|number| format!("{base}-unreplicated-{number}"));
    names.find(is_free).expect("a number is free")
}

/// Gives a volume with unreplicated commits its own name, so that any instance can open it.
pub(crate) fn release(state: &State, kept: &KeptVolume) -> Option<Change> {
    let volume = state.volumes.get(&kept.id).filter(|of| registry::is_set_aside(&of.name))?;
    let is_free = state.volumes.values().all(|other| other.name != kept.name);
    (is_free && kept.unreplicated_after.is_some()).then(|| {
        let (name, writer) = (kept.name.clone(), Some(RESTORE_WRITER.to_owned()));
        Change::Volume(VolumeRecord { name, writer, epoch: volume.epoch + 1, ..volume.clone() })
    })
}

/// Marks a region's volume as complete, and deletes the out-of-date ones that it replaces.
pub(crate) fn seeded(state: &State, record: &Membership) -> Result<Vec<Change>, Problem> {
    let volume = state.volume(record.volume)?;
    let revision = volume.revision + 1;
    let mut changes =
        vec![Change::Volume(VolumeRecord { initialized: true, revision, ..volume.clone() })];
    let mut next = record.clone();
    for outdated in next.kept.extract_if(.., |kept| kept.unreplicated_after.is_none()) {
        changes.extend(volumes::delete(state, outdated.id, None, true).unwrap_or_default());
    }
    changes.push(Change::Global(Box::new(next)));
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use registry::{EngineVersion, Region, Term};
    use types::ClusterId;

    use super::*;
    use crate::fixtures::{self, VOLUME};

    /// West's state as a secondary whose volume has a limit of 100, and whose configuration has none.
    fn west() -> (State, Membership) {
        let (name, volume) = ("west".to_owned(), "main".to_owned());
        let (control, membership) = (String::new(), String::new());
        let own = Region { name, control, cluster: ClusterId(1), volume, membership };
        let config = GlobalConfig {
            id: "1".to_owned(),
            name: "main".to_owned(),
            engine: EngineVersion::default(),
            group_bytes: 1,
            limit_bytes: None,
            revision: 0,
            regions: vec![own.clone()],
            terms: vec![term(1, "east")],
            overruled: Vec::new(),
            rpo_limit_ms: None,
            simulated_latency_ms: 0,
        };
        let record = Membership::new(config, own, VOLUME, Phase::Following);
        let mut state = State::default();
        state.apply(Change::Volume(VolumeRecord { limit_bytes: Some(100), ..fixtures::volume() }));
        state.apply(Change::Global(Box::new(record.clone())));
        (state, record)
    }

    #[test]
    fn the_change_that_moves_a_name_is_refused_for_a_volume_of_a_global_database() {
        let ((mut state, _), to) = (west(), VolumeId(77));
        let name = "main.rewinding".to_owned();
        state.volumes.put(VolumeRecord { id: to, name, ..fixtures::volume() });
        let sealed = (VOLUME, state.volumes[&VOLUME].epoch);
        let refusal = crate::policy::rewind::move_name(&state, sealed, to, false).unwrap_err();
        assert!(refusal.message.contains("belongs to global database"), "{}", refusal.message);
    }

    fn term(number: u64, primary: &str) -> Term {
        Term { number, id: number.to_string(), primary: primary.to_owned(), begins: Lsn::ZERO }
    }

    #[test]
    fn a_secondary_takes_the_limit_of_a_new_revision_but_not_of_a_new_term_alone() {
        let limit_after = |change: &dyn Fn(&mut GlobalConfig)| {
            let (mut state, mut next) = west();
            next.config.revision += 1;
            change(&mut next.config);
            let changes = store(&state, next).expect("stored");
            assert_eq!(changes.len(), 2, "one change of each record");
            changes.into_iter().for_each(|change| state.apply(change));
            state.volumes[&VOLUME].limit_bytes
        };
        assert_eq!(limit_after(&|config| config.limit_bytes = Some(200)), Some(200));
        assert_eq!(limit_after(&|_| ()), None);
        assert_eq!(limit_after(&|config| config.terms.push(term(2, "west"))), Some(100));
        let both = |config: &mut GlobalConfig| {
            config.terms.push(term(2, "north"));
            config.limit_bytes = Some(200);
        };
        assert_eq!(limit_after(&both), Some(200));
    }
}
