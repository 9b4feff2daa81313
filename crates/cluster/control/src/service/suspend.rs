//! Suspends a volume for a major upgrade (rule C70).
//!
//! A suspension is a lease in the leader's memory. When the command or the leader dies, instances open the volume again,
//! and the switch is refused.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::{Problem, ProblemCode, Rewind, Suspend, VolumeInfo};
use types::VolumeId;

use super::Service;
use crate::error::problem;
use crate::policy::rewind;

/// Longer than fencing a volume may take.
const LEASE: Duration = Duration::from_secs(15);

/// Each suspended volume's lease: the epoch that fenced its writer, once there is one, and its last renewal.
#[derive(Debug, Default)]
pub(super) struct Suspensions(BTreeMap<VolumeId, (Option<u64>, Instant)>);

impl Suspensions {
    pub fn is_suspended(&self, id: VolumeId) -> bool {
        self.0.get(&id).is_some_and(|(_, renewed)| renewed.elapsed() < LEASE)
    }

    /// Extends the lease of epoch `known` as that of `epoch`. One that has lapsed stays so.
    fn renew(&mut self, id: VolumeId, known: Option<u64>, epoch: u64) -> Result<(), Problem> {
        if !self.is_suspended(id) || self.0.get(&id).map(|(of, _)| *of) != Some(known) {
            let message = "the volume's suspension has lapsed, so it may have taken writes since; start again";
            return Err(problem(ProblemCode::Changed, message));
        }
        self.0.insert(id, (Some(epoch), Instant::now()));
        Ok(())
    }

    fn end(&mut self, id: VolumeId, epoch: Option<u64>) {
        self.0.retain(|volume, (of, renewed)| {
            (*volume, *of) != (id, epoch) && renewed.elapsed() < LEASE
        });
    }
}

impl Service {
    pub(crate) fn suspend(&self, id: VolumeId, step: &Suspend) -> Result<VolumeInfo, Problem> {
        match *step {
            Suspend::Begin => return self.begin_suspension(id),
            Suspend::Renew { epoch } => self.lock().suspensions.renew(id, Some(epoch), epoch)?,
            Suspend::End { epoch } => self.lock().suspensions.end(id, Some(epoch)),
            Suspend::Switch { epoch, to } => {
                let mut inner = self.lock_current(id)?;
                if rewind::is_due(&inner.state, id, to)? {
                    inner.suspensions.renew(id, Some(epoch), epoch)?;
                }
                drop(inner);
                self.rewind(id, &Rewind { to })?;
                self.lock().suspensions.end(id, Some(epoch));
            }
        }
        self.volume(id)
    }

    fn begin_suspension(&self, id: VolumeId) -> Result<VolumeInfo, Problem> {
        let mut inner = self.lock_current(id)?;
        rewind::check_in_use(inner.state.volume(id)?, ProblemCode::Changed)?;
        let volume = inner.volume_info(id)?;
        inner.suspensions.0.insert(id, (None, Instant::now()));
        drop(inner);

        let (name, sealed) = (volume.name.clone(), self.seal(volume));
        let mut inner = self.lock();
        let volume = inner.volume_info(id)?;
        match sealed {
            Ok(epoch) if epoch == volume.epoch => {
                inner.suspensions.renew(id, None, epoch)?;
                tracing::info!(volume = name, epoch, "volume suspended");
                Ok(volume)
            }
            failed => {
                inner.suspensions.end(id, None);
                let why = failed.map_or_else(
                    |error| format!("{error:#}"),
                    |_| "it was opened meanwhile".to_owned(),
                );
                Err(problem(ProblemCode::TooFewNodes, format!("cannot fence volume {name}: {why}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_renewed_only_by_its_holder_and_never_after_it_has_lapsed() {
        let (id, mut leases) = (VolumeId(1), Suspensions::default());
        assert!(leases.renew(id, Some(7), 7).is_err(), "a new leader knows no lease");
        leases.0.insert(id, (None, Instant::now()));
        leases.renew(id, None, 7).expect("fenced in time");
        assert!(leases.renew(id, Some(6), 6).is_err());
        leases.end(id, Some(6));
        assert!(leases.is_suspended(id) && !leases.is_suspended(VolumeId(2)));
        leases.0.insert(id, (Some(7), Instant::now() - LEASE));
        assert!(leases.renew(id, Some(7), 7).is_err() && !leases.is_suspended(id));
    }
}
