//! What differs between engines: whether one is installed, its part of an instance's command line, and its SQL.

mod mariadb;
mod postgresql;

use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use agent::Instance;
use anyhow::Context as _;
use registry::EngineVersion;

use crate::cli::engine::EngineName;

/// A server whose daemon has died answers nothing until the agent restarts that, so SQL is not waited for longer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// An instance's files.
pub(super) struct Place {
    /// Its cache.
    pub dir: PathBuf,
    /// The parameters that were set since its start.
    pub parameters: PathBuf,
    /// Its client authentication rules.
    pub hba: Option<PathBuf>,
    /// The user that its server runs as.
    pub user: String,
}

/// The engines that this host can run.
pub(super) fn installed() -> Vec<EngineVersion> {
    postgresql::installed().into_iter().chain(mariadb::installed()).collect()
}

/// Adds the engine's own options to `sixfold compute`.
pub(super) fn command_line(
    instance: &Instance,
    place: &Place,
    command: &mut Command,
) -> anyhow::Result<()> {
    match EngineName::of(&instance.engine) {
        EngineName::Postgresql => postgresql::command_line(place, command)?,
        EngineName::Mysql => mariadb::command_line(instance, command),
    }
    Ok(())
}

/// Has the server use the certificate for clients. PostgreSQL finds it by its default name.
pub(super) fn use_certificate(instance: &Instance, place: &Place, command: &mut Command) {
    if EngineName::of(&instance.engine) == EngineName::Mysql {
        mariadb::use_certificate(instance, place, command);
    }
}

/// Has the running server read its certificate again.
pub(super) fn reload_certificate(instance: &Instance, place: Place) -> anyhow::Result<()> {
    let reload = match EngineName::of(&instance.engine) {
        EngineName::Postgresql => postgresql::reload_certificate,
        EngineName::Mysql => mariadb::reload_certificate,
    };
    in_time(move || reload(&place))
}

/// See [`agent::Machine::reload`].
pub(super) fn reload(
    instance: &Instance,
    place: Place,
    changed: Vec<String>,
) -> anyhow::Result<bool> {
    // MariaDB would forget `SET GLOBAL` when its daemon restarts it, so its parameters wait for a reboot.
    if EngineName::of(&instance.engine) == EngineName::Mysql {
        return Ok(changed.is_empty());
    }
    let instance = instance.clone();
    in_time(move || postgresql::reload(&instance, &place, &changed))
}

/// See [`agent::Machine::set_up`].
pub(super) fn set_up(instance: &Instance, place: Place) -> anyhow::Result<()> {
    let (database, Some(master)) = (instance.database.clone(), instance.master.clone()) else {
        return Ok(());
    };
    let is_mysql = EngineName::of(&instance.engine) == EngineName::Mysql;
    let set_up = if is_mysql { mariadb::set_up } else { postgresql::set_up };
    in_time(move || set_up(&place, &master, database.as_deref()))
        .context("cannot set up the master user")
}

fn in_time<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (done, outcome) = mpsc::channel();
    let thread = std::thread::Builder::new().name("sql".to_owned());
    thread.spawn(move || done.send(work()).ok()).context("cannot start a thread")?;
    outcome.recv_timeout(ANSWERS_WITHIN).context("the database server does not answer")?
}
