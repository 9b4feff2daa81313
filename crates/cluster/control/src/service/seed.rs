//! Volumes for clones and lazy restores.

use std::time::Instant;

use registry::{CreateSeeded, Problem, ProblemCode, VolumeInfo};
use types::VolumeId;

use super::Service;
use crate::error::problem;
use crate::policy::{seed, volumes};
use crate::store::random_id;

impl Service {
    pub(crate) fn create_seeded(&self, request: &CreateSeeded) -> Result<VolumeInfo, Problem> {
        let random =
            random_id().map_err(|error| problem(ProblemCode::Internal, format!("{error:#}")))?;
        let id = VolumeId(random);
        let is_created = {
            let mut inner = match request.source {
                Some(source) => self.lock_current(source)?,
                None => self.lock(),
            };
            let changes = seed::delete_unfinished(&inner.state, &request.name)?;
            inner.commit(changes)?;
            // A clone is placed where its source is, so it need not wait to hear which nodes live, unless their
            // next heartbeats could undo a refusal.
            match request.source.map(|_| seed::create(&inner.state, request, id, |_| true)) {
                None => false,
                Some(Err(refusal)) if refusal.code == ProblemCode::Mismatch => false,
                Some(change) => inner.commit(vec![change?]).map(|()| true)?,
            }
        };
        if !is_created {
            self.place(|inner| {
                Ok(((), Some(seed::create(&inner.state, request, id, inner.fit())?)))
            })?;
        }
        let described = self.describe(id);
        let mut inner = self.lock();
        if described.is_err() {
            let changes = volumes::delete(&inner.state, id, None, true)?;
            inner.commit(changes)?;
        }
        self.measure(&inner);
        described.and_then(|()| inner.volume_info(id))
    }

    /// Deletes the clones whose command has died: they would keep their source's old page files for ever.
    pub(super) fn delete_abandoned_clones(&self) {
        let inner = &mut *self.lock();
        let heard = &inner.heard;
        let abandoned =
            inner.clones.abandoned(&inner.state, |node| heard.contains_key(&node), Instant::now());
        for id in abandoned {
            match volumes::delete(&inner.state, id, None, true).and_then(|all| inner.commit(all)) {
                Ok(()) => tracing::warn!(volume = %id, "deleted a clone that was never finished"),
                Err(problem) => {
                    tracing::warn!(volume = %id, problem = problem.message, "cannot delete an unfinished clone; will retry");
                }
            }
        }
    }
}
