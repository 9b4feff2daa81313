//! What an unfinished operation rules out (rule O43).

use registry::{Client, ClusterRecord, DbState, ObservedCluster};

use super::claim::Holder;
use super::kind::Kind;
use super::record::{Record, cluster_named};
use crate::Progress;
use crate::front_end::FrontEnd;
use crate::records::deployments::{self, Stage};
use crate::records::operations::{Entry, Operation, SwitchToGreen};
use crate::refusal::{Field, Reason};
use crate::volumes::has_unfinished_import;

/// The step of a blue/green switchover after which green is a cluster like any other.
pub(super) const DETACH_STEP: &str = "remove green's subscriptions";

/// Returns the records that a new operation takes the place of.
pub(super) fn check_idle<K: Kind>(
    front: &FrontEnd,
    name: &str,
    kind: &K,
) -> anyhow::Result<Vec<Record>> {
    let mut others = Record::of(&front.control, name)?;
    if K::CREATES {
        check_no_import(&front.control, &others)?;
    } else if !K::IS_BLUE_GREEN {
        check_not_deployed(&front.control, name)?;
        if !K::DELETES {
            check_detached(&front.control, name)?;
        }
    }
    let cluster = cluster_named(&front.control, name)?;
    cluster.iter().try_for_each(|status| check_known(&status.cluster))?;
    let is_same_kind = |other: &Record| other.summary().kind == K::NAME;
    others
        .retain(|other| !other.is_import() && (!other.has_outlived_cluster || is_same_kind(other)));

    let mut replaced = Vec::new();
    for other in others {
        let must_be_finished = match other.operation() {
            // Once green has the name, only a switchover's own steps finish it.
            Operation::SwitchToGreen(_) => {
                !is_same_kind(&other)
                    && (!K::IS_BLUE_GREEN || other.stored.value.advance.steps_done > 0)
            }
            // Its slots on blue would stay, and keep WAL for a green that never comes.
            Operation::CreateGreen(_) => !K::IS_BLUE_GREEN,
            _ => false,
        };
        let is_abandoned =
            front.is_command && !must_be_finished && is_abandoned(&front.control, &other)?;
        let is_replaced = cluster
            .as_ref()
            .is_some_and(|status| kind.replaces(front, other.operation(), &status.cluster));
        if other.has_outlived_cluster
            && cluster.as_ref().is_some_and(|status| Some(status.cluster.id) != other.cluster_id())
        {
            continue;
        }
        if other.failure().is_some() || is_abandoned || is_replaced && !other.has_outlived_cluster {
            replaced.push(other);
        } else if !other.has_outlived_cluster {
            return Err(in_the_way(&other));
        }
    }
    Ok(replaced)
}

/// Refuses a cluster whose operation a later release has begun.
pub(super) fn check_known(cluster: &ClusterRecord) -> anyhow::Result<()> {
    let name = &cluster.name;
    Field::Cluster.require(!Entry::is_unreadable(&cluster.options), Reason::State, || {
        format!("cluster {name} has an operation that this release does not know; use the later release that began it, or \
             drop it with `sixfold cluster modify {name} --drop-unreadable`")
    })
}

/// Whether a command has begun the operation, and no process runs it or is about to.
fn is_abandoned(control: &Client, record: &Record) -> anyhow::Result<bool> {
    if !record.stored.value.entry.origin.is_command || record.is_running() {
        return Ok(false);
    }
    if !record.awaits_its_command() {
        return Ok(true);
    }
    // Its command has yet to write its name into the record, so only the claim shows whether that was killed.
    Ok(Holder::of_claim(control, record.claim_key())?.is_some_and(|holder| holder.has_ended()))
}

/// Refuses the blue and the green cluster of a deployment (rule O48). One that the control store has lost is in nobody's way.
pub fn check_not_deployed(control: &Client, name: &str) -> anyhow::Result<()> {
    for ObservedCluster { cluster, state, .. } in control.observe_clusters()? {
        let blue = cluster.options.green_of.as_deref().filter(|_| state != DbState::Deleting);
        if let Some(blue) = blue.filter(|blue| [*blue, &cluster.name].contains(&name))
            && deployments::stored(control)?
                .iter()
                .any(|it| it.cluster == blue && it.stage != Stage::Switched)
        {
            let message = match cluster.options.follows_from {
                Some(_) => format!(
                    "cluster {name} is part of a blue/green deployment that keeps a way back; give that up with `sixfold blue-green delete {blue}`"
                ),
                None => format!(
                    "cluster {name} is part of a blue/green deployment; switch over, or run `sixfold blue-green delete {blue}`"
                ),
            };
            return Err(Field::Cluster.refuse(Reason::State, message));
        }
    }
    Ok(())
}

fn has_detached(steps_done: usize) -> bool {
    SwitchToGreen::STEPS.iter().take(steps_done).any(|step| step.name == DETACH_STEP)
}

/// Refuses a green that has got the name, until its switchover has removed its subscriptions. A copy would
/// keep them. That switchover is recorded in old blue.
fn check_detached(control: &Client, name: &str) -> anyhow::Result<()> {
    for record in Record::all(control)? {
        if let Operation::SwitchToGreen(request) = record.operation()
            && record.name != name
            && !record.has_outlived_cluster
            && !has_detached(record.stored.value.advance.steps_done)
            && deployments::get(control, request.deployment)?
                .is_some_and(|deployment| deployment.value.cluster == name)
        {
            let old = &record.name;
            let message = format!(
                "{name} is not currently in the available state: its blue/green switchover is unfinished. Wait for it, or run \
                 `sixfold operation resume {old}`"
            );
            return Err(Field::Cluster.refuse(Reason::State, message));
        }
    }
    Ok(())
}

pub(super) fn in_the_way(record: &Record) -> anyhow::Error {
    let summary = record.summary();
    let (name, noun) = (&summary.name, summary.noun);
    // The Terraform provider retries on the first words.
    let message = format!(
        "{name} is not currently in the available state: its {noun} is unfinished ({summary}). Wait for it, or run \
         `sixfold operation cancel {name}`"
    );
    Field::Cluster.refuse(Reason::State, message)
}

/// An import keeps its copy where a restore or a clone to that name would, and would be discarded as their leftover.
fn check_no_import(control: &Client, records: &[Record]) -> anyhow::Result<()> {
    for import in records.iter().filter(|record| record.is_import()) {
        if import.is_running() || has_unfinished_import(control, &import.name)? {
            return Err(in_the_way(import));
        }
    }
    Ok(())
}

/// Refuses a name whose volume a restore, a clone or an import is making.
pub(crate) fn check_not_reserved(control: &Client, name: &str) -> anyhow::Result<()> {
    let records = Record::of(control, name)?;
    check_no_import(control, &records)?;
    records.iter().find(|record| record.makes_volume()).map_or(Ok(()), |it| Err(in_the_way(it)))
}

/// The operation that is changing this cluster or volume, or will go on to.
fn unfinished(control: &Client, name: &str) -> anyhow::Result<Option<Record>> {
    let is_ahead = |record: &Record| {
        !record.is_import() && !record.has_outlived_cluster && record.failure().is_none()
    };
    Ok(Record::of(control, name)?.into_iter().find(is_ahead))
}

/// Refuses a cluster or volume that has an unfinished operation.
pub fn check_finished(control: &Client, name: &str) -> anyhow::Result<()> {
    unfinished(control, name)?.map_or(Ok(()), |record| Err(in_the_way(&record)))
}

/// For a change that may go ahead beside an operation: its user may believe that a killed command is over.
pub fn warn_if_unfinished(control: &Client, name: &str, progress: &dyn Progress) {
    if let Ok(Some(record)) = unfinished(control, name) {
        let noun = record.summary().noun;
        progress.warn(&format!(
            "the {noun} of {name} is unfinished and will go on; see `sixfold operation list {name}`"
        ));
    }
}
