//! The global writer endpoint: which region's writer it leads to (rule T14), and the threads that find out.
//!
//! Every region's control plane is asked, so the endpoint follows a failover even when its own region is down.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use anyhow::Context as _;
use registry::{Client, Forwarder, GlobalConfig, GlobalView, RegionWriter, ServerAt};

use crate::known::Known;

const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// The newest that any region has said of a global database's writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    /// The newest configuration.
    pub config: GlobalConfig,
    /// The writer of its term.
    pub writer: Option<RegionWriter>,
}

impl Primary {
    /// Takes a region's view. Writers are ordered by term, and within a term by epoch. Of two conflicting terms the
    /// one heard first stays, until an operator's decision supersedes it.
    #[must_use]
    pub fn learn(known: Option<Primary>, view: &GlobalView) -> Primary {
        let is_recent = view.status(view.config.primary()).is_some_and(|of| of.is_reachable());
        let writer = view.primary_writer().cloned();
        let Some(mut known) = known.filter(|known| known.config.id == view.config.id) else {
            return Primary { config: view.config.clone(), writer };
        };
        if view.config.supersedes(&known.config) {
            known.writer.take_if(|_| known.config.term_id() != view.config.term_id());
            known.config = view.config.clone();
        }
        let is_newer = |new: &RegionWriter| {
            let is_later =
                |old: &RegionWriter| new.epoch > old.epoch || (new.epoch == old.epoch && is_recent);
            known.config.term_id() == view.config.term_id()
                && known.writer.as_ref().is_none_or(is_later)
        };
        if let Some(writer) = writer.filter(is_newer) {
            known.writer = Some(writer);
        }
        known
    }

    fn server(&self) -> ServerAt {
        let RegionWriter { name, endpoint, ready, .. } = self.writer.clone().unwrap_or_default();
        ServerAt { name, address: endpoint, ready, lag_ms: None }
    }
}

struct Shared {
    known: Weak<Known>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    primary: Option<Primary>,
    /// The writer that the sessions were last told of.
    told: Option<ServerAt>,
    /// The control planes that have a thread, besides the router's own.
    asked: BTreeSet<String>,
}

/// Starts to follow the global database of this volume, whenever it belongs to one.
pub(crate) fn follow(control: Client, volume: String, known: Weak<Known>) -> anyhow::Result<()> {
    let shared = Arc::new(Shared { known, state: Mutex::default() });
    spawn(move || shared.ask_own(&control, &volume))
}

fn spawn(work: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let thread = std::thread::Builder::new().name("global".to_owned()).spawn(work);
    thread.map(drop).context("cannot start a thread")
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ask_own(self: &Arc<Shared>, control: &Client, volume: &str) {
        let mut after = None;
        while self.known.strong_count() > 0 {
            match control.follow_global(Forwarder::Router(volume), after) {
                Ok(view) => {
                    after = Some(view.as_ref().map_or(0, |view| view.number));
                    self.learn(
                        &mut self.state(),
                        view.as_ref(),
                        view.as_ref().map(|of| &*of.region),
                    );
                }
                Err(_) => std::thread::sleep(ASK_AGAIN_AFTER),
            }
        }
    }

    fn ask_other(self: &Arc<Shared>, address: &str, (id, own): (&str, &str)) {
        let (control, mut after) = (Client::new(address), None);
        loop {
            let answer = control.global(id, after).ok().flatten();
            let mut state = self.state();
            let config = state.primary.as_ref().map(|primary| &primary.config);
            let is_member = |config: &GlobalConfig| {
                config.id == id && config.regions.iter().any(|region| region.control == address)
            };
            if self.known.strong_count() == 0 || !config.is_some_and(is_member) {
                state.asked.remove(address);
                return;
            }
            after = answer.as_ref().map(|view| view.number);
            match answer {
                Some(view) => self.learn(&mut state, Some(&view), Some(own)),
                None => {
                    drop(state);
                    std::thread::sleep(ASK_AGAIN_AFTER);
                }
            }
        }
    }

    /// `own` is the router's region. Without a view, the volume belongs to no global database.
    fn learn(self: &Arc<Shared>, state: &mut State, view: Option<&GlobalView>, own: Option<&str>) {
        let before = state.primary.take();
        state.primary = view.map(|view| Primary::learn(before, view));
        // Another region may tell of this one's removal before its own control plane does.
        let is_member =
            |primary: &&Primary| own.is_some_and(|own| primary.config.region(own).is_some());
        let writer = state.primary.as_ref().filter(is_member).map(Primary::server);
        if let Some((known, view)) = self.known.upgrade().zip(view)
            && let Some((its_writer, daemon)) =
                view.primary_writer().zip(view.primary_writer_daemon())
            && state
                .primary
                .as_ref()
                .is_some_and(|primary| primary.writer.as_ref() == Some(its_writer))
        {
            known.tell_global_daemon(&its_writer.endpoint, daemon);
        }
        if let Some(known) = self.known.upgrade().filter(|_| writer != state.told) {
            state.told.clone_from(&writer);
            known.tell_global_writer(writer);
        }
        let Some((Primary { config, .. }, own)) = state.primary.as_ref().zip(own) else { return };
        for region in config.regions.iter().filter(|region| region.name != own) {
            if state.asked.insert(region.control.clone()) {
                let (shared, address) = (Arc::clone(self), region.control.clone());
                let (id, own) = (config.id.clone(), own.to_owned());
                if spawn(move || shared.ask_other(&address, (&id, &own))).is_err() {
                    state.asked.remove(&region.control);
                }
            }
        }
    }
}
