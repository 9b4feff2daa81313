//! Runs the compactions that other nodes give to this one, and hands this node's archivers the results of theirs.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use registry::{BackupConfig, BackupOrders};
use telemetry::jobs::BACKUP;
use types::VolumeId;

use super::exchange::{Event, Ticket};
use super::incremental::{Job, Lane};
use super::worker::{Shared, lower_priority, spawn};
use crate::bucket::{Store, lock};
use crate::source::LiveCluster;

/// Without the control plane for this long, archivers stop waiting for other nodes.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// See the module's description.
pub(super) struct Jobs {
    shared: Arc<Shared>,
    answered: Instant,
    running: Vec<Weak<VolumeId>>,
}

impl Jobs {
    pub fn new(shared: Arc<Shared>) -> Jobs {
        Jobs { shared, answered: Instant::now(), running: Vec::new() }
    }

    /// The volumes to whose backups a job may still write.
    pub fn volumes(&mut self) -> Vec<VolumeId> {
        self.running.retain(|volume| volume.strong_count() > 0);
        self.running.iter().filter_map(Weak::upgrade).map(|volume| *volume).collect()
    }

    /// Takes the answer to a heartbeat, if there was one.
    pub fn follow(&mut self, answer: Option<&BackupOrders>) {
        if answer.is_some() {
            self.answered = Instant::now();
        } else if self.answered.elapsed() < SILENCE_MAX {
            return;
        }
        let mail = answer.map_or(&[][..], |answer| &answer.mail);
        let config = answer.and_then(|answer| answer.assignment.config.as_ref());
        lock(&self.shared.exchange).withdraw(|(_, results)| results.strong_count() == 0);
        let events = lock(&self.shared.exchange).receive(mail, Instant::now());
        for event in events {
            match event {
                Event::Run(ticket, job) => {
                    if let Err(error) = self.start(ticket, &job, config) {
                        lock(&self.shared.exchange).finish(ticket, Err(format!("{error:#}")));
                    }
                }
                Event::Ended(node, (receipt, results), result) => {
                    // Its generation may have ended.
                    let Some(results) = results.upgrade() else { continue };
                    if let Err(error) = &result {
                        tracing::warn!(%node, error, "a node could not do its share of a backup; retrying elsewhere");
                    }
                    results.send(receipt.done(result.as_deref().ok())).ok();
                }
            }
        }
    }

    fn start(
        &mut self,
        ticket: Ticket,
        job: &str,
        config: Option<&BackupConfig>,
    ) -> anyhow::Result<()> {
        let job = Job::decode(job)?;
        let location = config.context("backup is off")?.url.parse().map_err(anyhow::Error::msg)?;
        let (shared, volume) = (Arc::clone(&self.shared), Arc::new(job.volume));
        self.running.push(Arc::downgrade(&volume));
        spawn(move || {
            lower_priority();
            let cluster = LiveCluster::new(shared.control.clone(), shared.party.clone(), *volume);
            let result = shared.turns.take((Lane::Compact, 0), || {
                ensure!(lock(&shared.exchange).is_wanted(ticket), "the job was withdrawn");
                BACKUP.attempt(|| job.run(&Store::open(&location)?, cluster))
            });
            shared.jobs.inc_by(result.is_ok().into());
            lock(&shared.exchange).finish(ticket, result.map_err(|error| format!("{error:#}")));
        })
    }
}
