//! A model of what a blue/green deployment does in SQL: one slot, one subscription, one sequence and the read-only default.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, anyhow, ensure};
use migrate::Context;
use migrate::logical::green::{Databases, DatabasesModel, Health, PreparedSwitchover, Remains};
use registry::blue_green::Freeze;
use runtime::simulation::Process;
use types::{Lsn, VolumeId};

use crate::sql::Session;
use crate::storage::{Data, Subscription};
use crate::world::{control, spawn, world};

pub fn install() {
    let model: DatabasesModel = Arc::new(|context, blue, id| {
        Box::new(Deployment { context: context.clone(), blue, id: id as u32 })
    });
    runtime::simulation::install(model);
}

struct Deployment {
    context: Context,
    blue: VolumeId,
    id: u32,
}

impl Deployment {
    fn session(&self, volume: VolumeId) -> anyhow::Result<Session> {
        // A rollback goes on after a cancellation, and this copy of the context does not learn when one begins.
        let context = Context::new(self.context.control.clone(), |_| (), || false);
        Session::on_writer(&context, volume)
    }
}

/// Has green apply blue's commits, as far as it can. Returns whether it is following.
fn replicate(green: Process) -> bool {
    let mut world = world();
    let subscription = world.writable(green).ok().and_then(|data| data.subscription);
    let Some(Subscription { blue, is_enabled: true }) = subscription else { return false };
    let Data { rows, slot: Some(_), .. } = world.volumes[&blue].data.clone() else { return false };
    world.writable(green).map(|data| data.rows.extend(rows.iter().skip(data.rows.len()))).is_ok()
}

fn follow(data: &mut Data) {
    (data.is_read_only, data.slot) = (true, None);
    data.subscription.iter_mut().for_each(|subscription| subscription.is_enabled = true);
}

impl Databases for Deployment {
    fn check(&self) -> anyhow::Result<usize> {
        // Blue has one while it has not been detached after an earlier switchover.
        let has_subscription = self.session(self.blue)?.read(|data| data.subscription.is_some())?;
        ensure!(!has_subscription, "green cannot take over subscriptions");
        Ok(1)
    }

    fn publish(&self) -> anyhow::Result<()> {
        let id = self.id;
        self.session(self.blue)?.change("create the slot", move |data| data.slot = Some(id))
    }

    fn subscribe(&self, green: VolumeId, _: Lsn, _: &[(String, u16)]) -> anyhow::Result<()> {
        let (blue, session) = (self.blue, self.session(green)?);
        session.change("subscribe", move |data| {
            data.subscription.get_or_insert(Subscription { blue, is_enabled: false });
        })?;
        session.change("follow", follow)
    }

    fn analyze(&self, _: VolumeId) -> anyhow::Result<()> {
        Ok(())
    }

    fn health(&self, green: VolumeId, _: bool) -> anyhow::Result<Health> {
        let (_blue, green) = (self.session(self.blue)?, self.session(green)?);
        Ok(Health { is_streaming: replicate(green.server), ..Health::default() })
    }

    fn prepare_switchover(
        &self,
        green: VolumeId,
        _: Instant,
        remains: Remains,
    ) -> anyhow::Result<Box<dyn PreparedSwitchover + '_>> {
        let attempt = Attempt {
            remains,
            blue_volume: self.blue,
            blue: self.session(self.blue)?,
            green: self.session(green)?,
        };
        attempt.green.change("follow", follow)?;
        ensure!(replicate(attempt.green.server), "green is not following");
        if remains == Remains::WayBack {
            let id = self.id;
            attempt.green.change("create the slot", move |data| data.slot = Some(id))?;
        }
        Ok(Box::new(attempt))
    }

    fn resume_following(&self, green: VolumeId) -> anyhow::Result<()> {
        self.session(green)?.change("follow", follow)
    }

    fn detach(&self, green: VolumeId, takes_sequences: bool) -> anyhow::Result<()> {
        let (session, id) = (self.session(green)?, self.id);
        let sequence = takes_sequences
            .then(|| self.session(self.blue)?.read(|data| data.sequence))
            .transpose()?;
        session.change("detach", move |data| {
            (data.subscription, data.slot) = (None, data.slot.filter(|slot| *slot != id));
            if let Some(sequence) = sequence {
                (data.sequence, data.is_read_only) = (sequence, false);
            }
        })
    }

    fn unsubscribe(&self, green: VolumeId) -> anyhow::Result<()> {
        self.session(green)?.change("unsubscribe", |data| data.subscription = None)
    }

    fn drop_slots(&self) -> anyhow::Result<()> {
        self.release(self.blue)
    }

    fn is_read_only(&self, green: VolumeId) -> anyhow::Result<bool> {
        self.session(green)?.read(|data| data.is_read_only)
    }

    fn release(&self, volume: VolumeId) -> anyhow::Result<()> {
        let id = self.id;
        self.session(volume)?.change("drop the slot", move |data| {
            data.slot.take_if(|slot| *slot == id);
        })
    }

    fn release_all(&self) -> anyhow::Result<bool> {
        let session = self.session(self.blue)?;
        let had_slot = session.read(|data| data.slot.is_some())?;
        session.change("drop the slot", |data| data.slot = None).map(|()| had_slot)
    }
}

struct Attempt {
    remains: Remains,
    blue_volume: VolumeId,
    blue: Session,
    green: Session,
}

/// What blue's daemon does for a [`Freeze`].
fn freeze(process: Process, volume: VolumeId, request: Freeze) -> anyhow::Result<()> {
    let mut locked = world();
    let server = locked
        .server(process)
        .ok()
        .filter(|server| server.epoch == Some(request.epoch))
        .context("the writer has changed")?;
    ensure!(server.frozen_for.is_none(), "the previous attempt is still ending");
    server.frozen_for = Some(request.attempt);
    spawn(move || {
        if daemon::green::has_attempt_failed(&control(), volume, request, || process.is_alive())
            && let Ok(server) = world().server(process)
        {
            server.frozen_for = None;
        }
    });
    Ok(())
}

impl PreparedSwitchover for Attempt {
    fn epoch(&self) -> u64 {
        self.blue.epoch
    }

    fn drain(&mut self, attempt: u64, _: Instant) -> anyhow::Result<()> {
        let (server, volume, request) = (
            self.blue.server,
            self.blue_volume,
            Freeze { attempt, epoch: self.blue.epoch, drain_ms: 0 },
        );
        self.blue.call(move || freeze(server, volume, request))?;
        let green = self.green.server;
        self.green.call(move || {
            replicate(green).then_some(()).ok_or_else(|| anyhow!("green has stopped following"))
        })
    }

    fn complete_green(&mut self) -> anyhow::Result<Option<Lsn>> {
        let sequence = self.blue.read(|data| data.sequence)?;
        self.green.change("copy the sequence", move |data| {
            data.sequence = sequence;
            data.subscription.iter_mut().for_each(|subscription| subscription.is_enabled = false);
        })?;
        self.green.change("let green take writes", |data| data.is_read_only = false)?;
        let rows = self.green.read(|data| data.rows.len())?;
        Ok((self.remains == Remains::WayBack).then_some(Lsn(rows as u64)))
    }
}
