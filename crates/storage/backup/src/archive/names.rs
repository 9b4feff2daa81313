//! Copies the history of names into the bucket when the control plane asks this node to (rule B30). It has a thread
//! of its own, so that a bucket that hangs delays no heartbeat.

use std::thread::{self, JoinHandle};

use anyhow::ensure;
use registry::{BackupOrders, HistoryOrder, HistoryReport};
use telemetry::jobs::{BACKUP, Panicked};

use crate::bucket::Store;
use crate::catalog::check_owner;
use crate::history;

/// See the module's description.
#[derive(Default)]
pub(super) struct NameCopier(Option<JoinHandle<HistoryReport>>);

impl NameCopier {
    /// Starts a copy if the orders ask for one, and none is running.
    pub fn follow(&mut self, orders: &BackupOrders) {
        let asked = orders.history.as_ref().zip(orders.assignment.config.as_ref());
        let Some((order, config)) = asked.filter(|_| self.0.is_none()) else { return };
        let (order, url) = (order.clone(), config.url.clone());
        let work = move || {
            let mut report = HistoryReport::default();
            report.version = order.version;
            let error = BACKUP.attempt(|| copy(&url, &order)).err();
            if error.as_ref().is_some_and(anyhow::Error::is::<Panicked>) {
                BACKUP.back_off();
            }
            report.problem = error.map(|error| format!("{error:#}"));
            report
        };
        // Without a report, the control plane asks again.
        self.0 = thread::Builder::new().name("backup-names".to_owned()).spawn(work).ok();
    }

    pub fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// The outcome of a copy that has ended, once.
    pub fn take_report(&mut self) -> Option<HistoryReport> {
        self.0.take_if(|thread| thread.is_finished())?.join().ok()
    }
}

fn copy(url: &str, order: &HistoryOrder) -> anyhow::Result<()> {
    if order.tenures.is_empty() {
        return Ok(());
    }
    let bucket = Store::open(&url.parse().map_err(anyhow::Error::msg)?)?;
    // Only an archiver begins at an empty location (rule B20).
    ensure!(check_owner(&bucket, Some(order.cluster))?, "{bucket} holds no backup");
    history::record(&bucket, &order.tenures)
}
