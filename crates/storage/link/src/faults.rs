//! Faults that a user has injected into this process's requests to storage nodes. They only delay or refuse requests,
//! as a network may, and each ends by itself.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use types::NodeId;

static FAULTS: Mutex<BTreeMap<NodeId, Fault>> = Mutex::new(BTreeMap::new());
/// Spares every request the lock.
static HAS_ANY: AtomicBool = AtomicBool::new(false);

/// What happens to the requests to one node.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub begun: Instant,
    pub duration: Duration,
    /// It is in force for this much of every second.
    pub each_second: Duration,
    /// The least and the greatest delay; `None` if nothing gets through.
    pub delay: Option<(Duration, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Delayed(Duration),
    Blocked(Duration),
}

impl Fault {
    /// `random` is from 0 to 1.
    fn effect(&self, now: Instant, random: f64) -> Option<Effect> {
        let elapsed = now.duration_since(self.begun);
        let left = self.duration.checked_sub(elapsed)?;
        let left_now = self.each_second.checked_sub(Duration::new(0, elapsed.subsec_nanos()))?;
        Some(match self.delay {
            Some((least, most)) => {
                Effect::Delayed(least + most.saturating_sub(least).mul_f64(random))
            }
            None if self.each_second.as_secs() > 0 => Effect::Blocked(left),
            None => Effect::Blocked(left_now.min(left)),
        })
    }
}

/// Replaces any earlier fault of this node.
pub fn inject(node: NodeId, fault: Fault) {
    let mut faults = FAULTS.lock().unwrap_or_else(PoisonError::into_inner);
    faults.insert(node, fault);
    HAS_ANY.store(true, Relaxed);
}

/// What happens to a request that is made now.
#[inline]
pub(crate) fn effect(node: NodeId) -> Option<Effect> {
    HAS_ANY.load(Relaxed).then(|| look_up(node)).flatten()
}

#[cold]
fn look_up(node: NodeId) -> Option<Effect> {
    let (mut faults, now) = (FAULTS.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
    faults.retain(|_, fault| now < fault.begun + fault.duration);
    HAS_ANY.store(!faults.is_empty(), Relaxed);
    faults.get(&node)?.effect(now, RandomState::new().hash_one(now) as f64 / u64::MAX as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_takes_its_share_of_each_second_and_ends() {
        let (ms, begun) = (Duration::from_millis, Instant::now());
        let partial = Fault { begun, duration: ms(3000), each_second: ms(400), delay: None };
        let at = |fault: Fault, time| fault.effect(begun + ms(time), 0.5);
        assert_eq!(at(partial, 1100), Some(Effect::Blocked(ms(300))));
        assert_eq!((at(partial, 1500), at(partial, 3100)), (None, None));
        assert_eq!(
            at(Fault { each_second: ms(1000), ..partial }, 500),
            Some(Effect::Blocked(ms(2500)))
        );
        assert_eq!(
            at(Fault { delay: Some((ms(10), ms(30))), ..partial }, 0),
            Some(Effect::Delayed(ms(20)))
        );
    }
}
