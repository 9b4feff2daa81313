//! Asks the control plane where a volume's nodes are now, without blocking the event loop. A node that restarts may come
//! back at another address, as pods do.

use std::collections::BTreeMap;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use registry::Client;
use types::{NodeId, VolumeId};

use crate::membership::addresses;

const ASK_EVERY: Duration = Duration::from_secs(2);

type Addresses = BTreeMap<NodeId, String>;

#[derive(Debug)]
pub(crate) struct AddressLookup {
    control: Client,
    volume: VolumeId,
    asked: Instant,
    pending: Option<JoinHandle<Option<Addresses>>>,
}

impl AddressLookup {
    pub fn new(control: &Client, volume: VolumeId) -> AddressLookup {
        AddressLookup { control: control.clone(), volume, asked: Instant::now(), pending: None }
    }

    /// One whose request has been answered like this.
    #[cfg(test)]
    pub fn answered(addresses: Addresses) -> AddressLookup {
        let thread = std::thread::spawn(|| Some(addresses));
        while !thread.is_finished() {
            std::thread::yield_now();
        }
        let unused = Client::new("127.0.0.1:0");
        AddressLookup { pending: Some(thread), ..AddressLookup::new(&unused, VolumeId(1)) }
    }

    /// Ignores the answer to a request that is under way.
    pub fn discard(&mut self) {
        self.pending = None;
    }

    /// Returns an answer that has arrived. A request that fails is repeated for as long as `is_needed`.
    pub fn poll(&mut self, now: Instant, is_needed: impl FnOnce() -> bool) -> Option<Addresses> {
        if self.pending.is_none() && now >= self.asked + ASK_EVERY {
            self.asked = now;
            if is_needed() {
                let control = self.control.clone();
                let volume = self.volume;
                let ask = move || {
                    let log = |error: &registry::Error| tracing::debug!(%error, "cannot look up the nodes' addresses");
                    control.volume(volume).inspect_err(log).ok().as_ref().map(addresses)
                };
                self.pending =
                    std::thread::Builder::new().name("addresses".to_owned()).spawn(ask).ok();
            }
        }
        self.pending.take_if(|thread| thread.is_finished())?.join().ok()?
    }
}
