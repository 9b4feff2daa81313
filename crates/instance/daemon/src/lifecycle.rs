//! A daemon's life, for any engine: find the volume, then take one role after another as the control plane decides.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use anyhow::{Context as _, bail};
use protocol::RecoveryError;
use registry::InstanceState;
use registry::{CreateVolume, EngineVersion, InstanceRole, ProblemCode, VolumeInfo, WithEngine};
use types::VolumeId;
use volume::{LogError, patiently};

use crate::process::signals::asked_to_stop;
use crate::process::state::state;
use crate::roles::role::{self, Candidate, End, Role};
use crate::roles::{green, region, rewind};
use crate::writer::maintenance::Fenced;

/// What differs between the engines' daemons. Any error ends the daemon, unless it only says that another instance
/// has the volume, or that the volume was rewound.
pub trait Edition {
    /// The instance.
    fn host(&self) -> &impl Candidate;

    /// The volume that the instance's directory was last used for.
    fn last_volume(&self) -> Option<VolumeId>;

    /// Ends a server that has outlived the previous daemon.
    fn end_orphan(&self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Finds the volume with [`look_up`], and prepares the instance for it.
    fn find_volume(&mut self) -> anyhow::Result<VolumeInfo>;

    /// Writes the volume, unless another instance has opened it since `volume` was read.
    fn write(&self, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<End>;

    /// Serves reads as a replica.
    fn follow(&self, volume: VolumeId) -> anyhow::Result<End>;
}

/// Runs until the daemon is asked to stop.
///
/// # Errors
/// Why it cannot go on.
pub fn run(edition: &mut impl Edition, mut begun: Instant) -> anyhow::Result<()> {
    let name = state().volume_name.get_or_init(|| edition.host().config().volume.clone());
    rewind::check_in_use(name)?;
    check_not_deleted(&*edition)?;
    loop {
        let volume = edition.find_volume()?;
        state().has_lost_name.store(false, SeqCst);
        match serve(&*edition, &volume, begun) {
            Err(error) if rewind::is_cause(&error, edition.host().control(), volume.id) => {
                tracing::warn!("the volume was rewound; discarding the cache");
            }
            ended => return ended,
        }
        begun = runtime::now();
    }
}

fn serve(edition: &impl Edition, volume: &VolumeInfo, mut begun: Instant) -> anyhow::Result<()> {
    let host = edition.host();
    let mut current = begin(host, volume)?;
    loop {
        let ended = match &current {
            Role::Write(volume) => write(edition, volume, begun),
            Role::Follow => edition.follow(volume.id),
        };
        current = match ended {
            Ok(End::Asked) => return Ok(()),
            Ok(End::Free { state: role::REOPENING, .. }) => {
                begin(host, &role::read(host, volume.id)?)?
            }
            Ok(End::Free { state, epoch }) => role::next(host, volume.id, state, epoch)?,
            Err(error) if is_succeeded(&error) && !is_fenced_by_name(&error) => {
                tracing::warn!(error = format!("{error:#}"), "this writer has been replaced");
                begin(host, &role::read(host, volume.id)?)?
            }
            Err(error) => return Err(error),
        };
        begun = runtime::now();
    }
}

/// Whether the error is the control plane's refusal of a volume that has lost its name.
fn is_fenced_by_name(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref().and_then(registry::Error::code);
    code == Some(ProblemCode::Fenced) && rewind::has_lost_name()
}

fn begin(host: &impl Candidate, volume: &VolumeInfo) -> anyhow::Result<Role> {
    rewind::check_in_use(&volume.name)?;
    role::first(host, volume)
        .map_or_else(|| role::next(host, volume.id, InstanceState::Idle.name(), 0), Ok)
}

fn write(edition: &impl Edition, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<End> {
    let host = edition.host();
    let first = host.introduction(InstanceRole::Writer, volume.id);
    // Refused if another instance has this name; that one goes on writing.
    patiently("register this instance", &asked_to_stop, || {
        region::heartbeat(host.control(), &first)
    })?;
    if region::is_secondary() {
        return Ok(End::free(InstanceState::Idle, 0));
    }
    edition.write(volume, begun)
}

/// Restarting an instance does not replace its deleted volume with an empty one (D24).
fn check_not_deleted(edition: &impl Edition) -> anyhow::Result<()> {
    let Some(volume) = edition.last_volume() else { return Ok(()) };
    let host = edition.host();
    let deleted =
        patiently("look for the volume", &asked_to_stop, || match host.control().volume(volume) {
            Err(error) if error.code() == Some(ProblemCode::Deleted) => Ok(Some(error)),
            Err(error) if error.code() == Some(ProblemCode::NotFound) => Ok(None),
            other => other.map(|_| None),
        })?;
    let Some(deleted) = deleted.map(anyhow::Error::from) else { return Ok(()) };
    edition.end_orphan()?;
    if rewind::is_cause(&deleted, host.control(), volume) {
        return Ok(());
    }
    bail!(
        "{deleted}; {} is its cache: remove the directory to start with a new volume",
        host.config().dir.display()
    )
}

/// The instance's volume and its engine. A writer creates a missing volume, for the engine `new`.
///
/// # Errors
/// When a replica's volume does not exist, the control plane refuses, or the daemon is asked to stop.
pub fn look_up(
    host: &impl Candidate,
    new: &EngineVersion,
) -> anyhow::Result<WithEngine<VolumeInfo>> {
    let (control, name, stop) = (host.control(), &host.config().volume, &asked_to_stop);
    if let Some(volume) = green::look_up(control)? {
        return Ok(volume);
    }
    if host.config().role == InstanceRole::Writer {
        let group_bytes = host.config().group_bytes;
        let volume = CreateVolume { name: name.clone(), group_bytes, limit_bytes: None };
        let request = WithEngine { volume, engine: new.clone() };
        return patiently("find or create the volume", stop, || {
            control.create_volume_with_engine(&request)
        });
    }
    let volumes = patiently("look for the volume", stop, || control.volumes_in_brief())?;
    let volume = volumes.into_iter().find(|volume| volume.name == *name).with_context(|| {
        format!(
            "there is no volume `{name}` to replicate; `sixfold volume list` shows those there are"
        )
    })?;
    patiently("read the volume", stop, || control.volume_with_engine(volume.id))
}

/// Whether it says only that a newer epoch exists, or that somebody else was first to open it.
#[must_use]
pub fn is_succeeded(error: &anyhow::Error) -> bool {
    let asked = error.downcast_ref::<registry::Error>();
    let late = asked.is_some_and(|e| e.is_fenced() || e.code() == Some(ProblemCode::Changed));
    let fenced = matches!(error.downcast_ref(), Some(LogError::Fenced { .. }));
    let sealed = matches!(error.downcast_ref(), Some(RecoveryError::Fenced(_)));
    late || fenced || sealed || matches!(error.downcast_ref(), Some(Fenced::Succeeded(_)))
}
