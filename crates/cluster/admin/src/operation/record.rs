//! Where an unfinished operation is stored (rule O41).
//!
//! A cluster's operation is an annotation, so a cluster has one at a time, and gets it together with other changes. How
//! far it is, which changes often, is in a document. That of a volume without a cluster is in the document alone.

use std::time::Duration;

use backup::Time;
use registry::{Client, ClusterPhase, ClusterRecord, ObservedCluster, ProblemCode};
use serde::{Deserialize, Serialize};

use super::claim::{CLAIMED_WITHIN, EXPIRES_AFTER, Holder};
use crate::records::operations::{Entry, Operation};
use crate::records::store::{Result, Stored, is_conflict};

const FOLDER: &str = "operations/";
/// How long a failure is kept for somebody to read it.
const FAILURE_KEPT: Duration = Duration::from_secs(14 * 24 * 3600);

/// How far an operation is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Advance {
    pub steps_done: usize,
    /// The present step's last line of progress.
    pub detail: String,
    /// Of an import: whether it is ready for the cutover.
    pub is_caught_up: bool,
    /// The attempts that have failed, and the last one's cause.
    pub failures: u32,
    pub problem: Option<String>,
    /// What it is to fail with once its steps are done.
    pub late_failure: Option<String>,
    /// Why it was given up, while what it has made is still to be removed (`rollback-is-recorded`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolling_back: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Document {
    name: String,
    cluster: Option<u64>,
    pub entry: Entry,
    pub advance: Advance,
    /// The process that runs it, and when that last said so.
    pub runner: Option<Holder>,
    pub renewed: Time,
    pub is_cancelled: bool,
    /// It was given up. Only a volume's operation is kept then; a cluster has events.
    pub has_failed: bool,
}

/// An operation as it was read.
#[derive(Clone, Debug)]
pub struct Record {
    /// Its cluster or volume.
    pub name: String,
    /// Whether it is a deletion whose cluster is gone, or going.
    pub(super) has_outlived_cluster: bool,
    pub(super) stored: Stored<Document>,
}

/// The documents of all operations. Clusters must be read after them: a document is written after its annotation.
pub struct Records(Vec<Stored<Document>>);

impl Record {
    /// One that is not stored yet.
    pub(super) fn new(name: &str, cluster: Option<u64>, entry: Entry) -> Record {
        let key = match (&entry.operation, cluster) {
            // It takes days, and keeps no other operation from the volume that it will replace.
            (Operation::Import(_), _) => format!("{FOLDER}import.{name}"),
            (_, Some(id)) => format!("{FOLDER}{id}"),
            (_, None) => format!("{FOLDER}volume.{name}"),
        };
        let document = Document {
            name: name.to_owned(),
            cluster,
            entry,
            advance: Advance::default(),
            runner: None,
            renewed: Time::default(),
            is_cancelled: false,
            has_failed: false,
        };
        Record {
            name: name.to_owned(),
            has_outlived_cluster: false,
            stored: Stored::new(key, document),
        }
    }

    /// Every operation, by name.
    pub fn all(control: &Client) -> Result<Vec<Record>> {
        let records = Records::read(control)?;
        Ok(records.among(&control.observe_clusters()?))
    }

    /// All, or none if the caller may not read them, or the control plane is from before they were recorded.
    pub fn visible(control: &Client) -> Result<Vec<Record>> {
        Record::all(control).or_else(|error| match error.code() {
            Some(ProblemCode::Invalid | ProblemCode::NotFound) => Ok(Vec::new()),
            _ => Err(error),
        })
    }

    /// Those of one cluster or volume.
    pub fn of(control: &Client, name: &str) -> Result<Vec<Record>> {
        let mut all = Record::all(control)?;
        all.retain(|record| record.name == name);
        Ok(all)
    }

    #[must_use]
    pub fn operation(&self) -> &Operation {
        &self.stored.value.entry.operation
    }

    /// Identifies it among the earlier and later ones of its cluster or volume.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.stored.value.entry.origin.id
    }

    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.stored.value.cluster
    }

    #[must_use]
    pub fn is_import(&self) -> bool {
        matches!(self.operation(), Operation::Import(_))
    }

    /// Why it was given up, and when.
    #[must_use]
    pub fn failure(&self) -> Option<(&str, Time)> {
        let document = &self.stored.value;
        let cause = document.advance.problem.as_deref().unwrap_or_default();
        document.has_failed.then_some((cause, document.renewed))
    }

    /// Whether a process seems to be working on it. This rests on clocks, so only the claim decides who may.
    pub(super) fn is_running(&self) -> bool {
        let Document { runner, renewed, .. } = &self.stored.value;
        runner.as_ref().is_some_and(|runner| !runner.has_ended())
            && Time::now().since(*renewed) < EXPIRES_AFTER
    }

    /// Whether no process has worked on it for longer than a claim lasts.
    pub(super) fn is_stale(&self) -> bool {
        let Document { renewed, entry, .. } = &self.stored.value;
        Time::now().since(entry.origin.begun.unwrap_or_default().max(*renewed)) > EXPIRES_AFTER
    }

    /// Whether the command that has recorded it may still be waiting for the claim.
    pub(super) fn awaits_its_command(&self) -> bool {
        let Document { renewed, entry, is_cancelled, .. } = &self.stored.value;
        let is_recent = |begun| Time::now().since(begun) < CLAIMED_WITHIN;
        entry.origin.is_command
            && !is_cancelled
            && *renewed == Time::default()
            && entry.origin.begun.is_some_and(is_recent)
    }

    /// Whether it is a restore or a clone that is to make a volume of its name.
    #[must_use]
    pub fn makes_volume(&self) -> bool {
        matches!(self.operation(), Operation::Restore(_) | Operation::Clone(_))
            && self.failure().is_none()
    }

    /// A cluster's is its id, as in 0.3.0.
    pub(super) fn claim_key(&self) -> &str {
        self.stored.key.strip_prefix(FOLDER).unwrap_or(&self.stored.key)
    }

    /// Its cluster as it is now, under whatever name.
    pub(super) fn cluster(&self, control: &Client) -> Result<Option<ObservedCluster>> {
        let Some(id) = self.cluster_id() else { return Ok(None) };
        match cluster_named(control, &self.name)? {
            Some(status) if status.cluster.id == id => Ok(Some(status)),
            _ => Ok(control.observe_clusters()?.into_iter().find(|status| status.cluster.id == id)),
        }
    }

    /// Whether the cluster's record has this operation.
    pub(super) fn is_in(&self, cluster: &ClusterRecord) -> bool {
        Entry::read(&cluster.options).as_ref() == Some(&self.stored.value.entry)
    }

    /// `None` if it has ended, or another has taken its place.
    pub(super) fn reload(&self, control: &Client) -> Result<Option<Record>> {
        let document = control.document(&self.stored.key)?.map(Stored::read).transpose()?;
        let all = Records(document.into_iter().collect()).among(self.cluster(control)?.as_slice());
        let is_same = |now: &Record| now.stored.value.entry == self.stored.value.entry;
        Ok(all.into_iter().find(is_same))
    }

    /// Changes its document, again and again until no other write comes between. Returns it, unless it has ended.
    pub(super) fn update(
        &self,
        control: &Client,
        change: impl Fn(&mut Document),
    ) -> Result<Option<Record>> {
        while let Some(mut now) = self.reload(control)? {
            let before = now.stored.value.clone();
            change(&mut now.stored.value);
            if now.stored.value == before {
                return Ok(Some(now));
            }
            match now.stored.save(control) {
                Err(error) if is_conflict(&error) => {}
                saved => return saved.map(|()| Some(now)),
            }
        }
        Ok(None)
    }

    /// Deletes its document, unless that belongs to another operation by now.
    pub(super) fn remove_document(&self, control: &Client) -> Result<()> {
        while let Some(document) = control.document(&self.stored.key)? {
            let now: Stored<Document> = Stored::read(document)?;
            if now.value.entry != self.stored.value.entry {
                break;
            }
            match now.delete(control) {
                Err(error) if is_conflict(&error) => {}
                deleted => return deleted,
            }
        }
        Ok(())
    }
}

impl Records {
    /// Leaves out what a later release has written and this one cannot read.
    pub fn read(control: &Client) -> Result<Records> {
        let documents = control.documents(FOLDER)?.into_iter();
        Ok(Records(documents.filter_map(|document| Stored::read(document).ok()).collect()))
    }

    /// The operations of these clusters, of deleted ones and of volumes, by name.
    #[must_use]
    pub fn among(&self, clusters: &[ObservedCluster]) -> Vec<Record> {
        let annotated = clusters.iter().filter_map(|status| self.annotated(&status.cluster));
        let others = self.0.iter().filter_map(|stored| {
            let Document { name, cluster, entry, .. } = &stored.value;
            let stays = |status: &ObservedCluster| {
                Some(status.cluster.id) == *cluster
                    && !matches!(status.cluster.phase, ClusterPhase::Deleting { .. })
            };
            let has_outlived_cluster = cluster.is_some()
                && matches!(entry.operation, Operation::Delete(_))
                && !clusters.iter().any(stays);
            let record =
                Record { name: name.clone(), has_outlived_cluster, stored: stored.clone() };
            (cluster.is_none() || has_outlived_cluster).then_some(record)
        });
        let mut all: Vec<Record> = annotated.chain(others).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Those of one cluster, an import last.
    #[must_use]
    pub fn of_cluster(&self, status: &ObservedCluster) -> Vec<Record> {
        let ClusterRecord { name, id, .. } = &status.cluster;
        let mut all = self.among(std::slice::from_ref(status));
        all.retain(|record| {
            record.name == *name && record.cluster_id().is_none_or(|own| own == *id)
        });
        all.sort_by_key(Record::is_import);
        all
    }

    fn annotated(&self, cluster: &ClusterRecord) -> Option<Record> {
        // Its options can no longer be changed.
        if matches!(cluster.phase, ClusterPhase::Deleting { .. }) {
            return None;
        }
        let entry = Entry::read(&cluster.options)?;
        let mut record = Record::new(&cluster.name, Some(cluster.id), entry);
        if let Some(stored) = self.0.iter().find(|stored| stored.key == record.stored.key) {
            // An earlier operation's document is overwritten.
            record.stored.version = stored.version;
            if stored.value.entry == record.stored.value.entry {
                record.stored.value = stored.value.clone();
            }
        }
        Some(record)
    }

    /// Deletes old failures, and the documents that a crash has left of ended operations. It needs all clusters.
    pub fn sweep(&self, control: &Client, clusters: &[ObservedCluster]) -> Result<()> {
        let mut kept = self.among(clusters);
        kept.retain(|record| {
            record.failure().is_none_or(|(_, at)| Time::now().since(at) < FAILURE_KEPT)
        });
        for stored in &self.0 {
            let is_left = Time::now().since(stored.value.renewed) > EXPIRES_AFTER
                && kept.iter().all(|record| record.stored.key != stored.key);
            match is_left.then(|| stored.delete(control)) {
                Some(Err(error)) if !is_conflict(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

pub(super) fn cluster_named(control: &Client, name: &str) -> Result<Option<ObservedCluster>> {
    match control.observe_cluster(name) {
        Err(error) if error.code() == Some(ProblemCode::NotFound) => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use registry::DbState;
    use types::VolumeId;

    use super::*;
    use crate::records::operations::{CloneVolume, Delete};

    fn cluster(entry: Option<&Entry>, phase: ClusterPhase) -> Vec<ObservedCluster> {
        let options = entry.map(|entry| entry.edits().into()).unwrap_or_default();
        let cluster = ClusterRecord {
            name: "shop".into(),
            id: 7,
            options,
            phase,
            ..ClusterRecord::default()
        };
        vec![ObservedCluster {
            cluster,
            state: DbState::Available,
            problem: None,
            instances: Vec::new(),
        }]
    }

    fn after_one_step(entry: &Entry) -> Records {
        let mut stored = Record::new("shop", Some(7), entry.clone()).stored;
        stored.value.advance.steps_done = 1;
        Records(vec![stored])
    }

    fn steps_done(records: &Records, clusters: &[ObservedCluster]) -> Vec<usize> {
        records
            .among(clusters)
            .iter()
            .map(|record| record.stored.value.advance.steps_done)
            .collect()
    }

    #[test]
    fn a_document_counts_only_for_the_request_in_its_clusters_record() {
        let request = || Entry::new(Operation::Clone(CloneVolume { source: VolumeId(1) }), false);
        let (first, again) = (request(), request());
        let records = after_one_step(&first);
        assert_eq!(steps_done(&records, &cluster(Some(&first), ClusterPhase::Running)), [1]);
        assert_eq!(steps_done(&records, &cluster(Some(&again), ClusterPhase::Running)), [0]);
        assert!(records.among(&cluster(None, ClusterPhase::Running)).is_empty());
        assert!(records.among(&[]).is_empty());
    }

    #[test]
    fn a_deletion_outlives_its_cluster_but_not_its_withdrawal() {
        let records = after_one_step(&Entry::new(Operation::Delete(Delete::default()), false));
        let deleting = ClusterPhase::Deleting { keep_volume: false };
        assert_eq!(steps_done(&records, &cluster(None, deleting)), [1]);
        assert_eq!(steps_done(&records, &[]), [1]);
        assert!(records.among(&cluster(None, ClusterPhase::Running)).is_empty());
    }
}
