//! Starts and stops the thread that supervises a pool.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;

use anyhow::Context as _;
use env::lock;
use registry::pooling::{self, Warnings};
use tokio::sync::watch;

use super::budget::Budget;
use super::gate::Gate;
use super::supervisor::{Shared, Site, Status, Supervisor};

/// The budget of each cluster that has pools on this router, by the id of its routes.
#[derive(Default)]
pub(crate) struct Budgets(BTreeMap<u64, Weak<Mutex<Budget>>>);

impl Budgets {
    fn of(&mut self, cluster: u64) -> Arc<Mutex<Budget>> {
        self.0.retain(|_, budget| budget.strong_count() > 0);
        let budget = self.0.get(&cluster).and_then(Weak::upgrade).unwrap_or_default();
        self.0.insert(cluster, Arc::downgrade(&budget));
        budget
    }
}

/// PgBouncer has ended when this is dropped.
pub(crate) struct Pool {
    pub gate: Arc<Gate>,
    shared: Arc<Mutex<Shared>>,
    thread: Option<JoinHandle<()>>,
}

impl Pool {
    pub fn start(
        site: Site,
        wanted: &pooling::Pool,
        budgets: &mut Budgets,
    ) -> anyhow::Result<Pool> {
        let directory = watch::Sender::default();
        let gate = Arc::new(Gate::new(site.listen, budgets.of(site.id), directory.subscribe())?);
        let shared =
            Arc::new(Mutex::new(Shared { wanted: Some(wanted.clone()), ..Shared::default() }));
        let (own_gate, own_shared) = (Arc::clone(&gate), Arc::clone(&shared));
        let thread = std::thread::Builder::new()
            .name("pool".to_owned())
            .spawn(move || Supervisor::new(site, own_gate, directory).run(&own_shared))
            .context("cannot start a thread")?;
        gate.supervisor.get_or_init(|| thread.thread().clone());
        Ok(Pool { gate, shared, thread: Some(thread) })
    }

    pub fn update(&self, wanted: &pooling::Pool) {
        lock(&self.shared).wanted = Some(wanted.clone());
        self.gate.wake_supervisor();
    }

    pub fn status(&self) -> Status {
        lock(&self.shared).status.clone()
    }

    pub fn warnings(&self) -> Warnings {
        lock(&self.shared).warnings.clone()
    }

    pub fn is_confined(&self) -> bool {
        lock(&self.shared).is_confined
    }

    pub fn lacks_access(&self) -> bool {
        lock(&self.shared).lacks_access
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        lock(&self.shared).wanted = None;
        self.gate.wake_supervisor();
        if let Some(thread) = self.thread.take() {
            thread.join().ok(); // a panic ends the process
        }
    }
}
