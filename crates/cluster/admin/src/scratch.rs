//! The instance that a restore drill, a rehearsal or an import runs on its scratch volume. It is stopped,
//! and its cache removed, when dropped.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use compute::server::directories::remove_instance;
use engine::ScratchServer;
use registry::{Client, VolumeInfo};
use runtime::Age as _;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use system::privileges::{User, is_root};
use system::processes::{INSTANCE_PROGRAMS, wait_gone, working_in};

use crate::engines::EngineRef;
use crate::progress::wait_for;
use crate::volumes::has_ready_writer;
use crate::{Progress, abandoned};

const LOG_LINES: usize = 15;
const READY_WITHIN: Duration = Duration::from_secs(300);
const STOPS_WITHIN: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// How a drill starts its instance.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ScratchOptions {
    /// The `sixfold` executable.
    pub program: PathBuf,
    /// The role that checks the tables.
    pub superuser: String,
    /// Where the instance keeps its cache, if not in the system's temporary directory.
    pub cache_dir: Option<PathBuf>,
}

impl ScratchOptions {
    /// With the cache in the system's temporary directory.
    #[must_use]
    pub fn new(program: PathBuf, superuser: String) -> ScratchOptions {
        ScratchOptions { program, superuser, cache_dir: None }
    }

    /// The directory of the instance on this volume. A drill's has the same name in every run.
    pub(crate) fn directory(&self, volume: &VolumeInfo) -> anyhow::Result<PathBuf> {
        let parent = self.cache_dir.clone().unwrap_or_else(std::env::temp_dir);
        let (base, suffix) = volume.name.split_once('.').unwrap_or_default();
        let id = base.parse().unwrap_or(volume.id).to_string();
        Ok(parent
            .canonicalize()
            .with_context(|| cannot_create(&parent))?
            .join(format!("sixfold-{id:.8}.{suffix}")))
    }
}

/// Adds to the instance's command line.
type Configure<'a> = &'a dyn Fn(&mut Command) -> anyhow::Result<()>;

fn cannot_create(parent: &Path) -> String {
    format!("cannot create a directory in {}; see --cache-dir or --work-dir", parent.display())
}

fn last_lines(log: &Path) -> String {
    let tail = system::logs::log_tail(log);
    let skipped = tail.lines().count().saturating_sub(LOG_LINES);
    tail.lines().skip(skipped).map(|line| format!("  {line}\n")).collect()
}

/// The instance of a killed command stops by itself. Until then it answers, and writes to its directory.
pub(crate) fn wait_for_abandoned(dir: &Path, progress: &dyn Progress) {
    let processes = || working_in(dir, INSTANCE_PROGRAMS);
    if File::open(dir).is_ok_and(|dir| dir.try_lock().is_ok()) && !processes().is_empty() {
        progress.say("waiting for the server of an earlier command to stop");
        wait_gone(STOPS_WITHIN, processes);
    }
}

/// Creates the directory, in place of an abandoned one. Whoever has locked that may be about to delete it by its name.
fn create_locked(dir: &Path, progress: &dyn Progress) -> anyhow::Result<File> {
    let mut created = None;
    wait_for(2 * STOPS_WITHIN, progress, || {
        wait_for_abandoned(dir, progress);
        ensure!(!progress.is_cancelled(), "interrupted");
        // volatile: a temporary directory, which a crash leaves to be deleted
        let is_new = match fs::DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
            result => result.map(|()| true)?,
        };
        let Some(lock) = abandoned::try_lock(dir)? else {
            return Ok(Some(format!("another process uses {}", dir.display())));
        };
        if !is_new {
            remove_instance(dir)?;
            return Ok(Some(format!("replacing {}", dir.display())));
        }
        let owner = lock.metadata()?.uid();
        ensure!(owner == geteuid().as_raw(), "{} belongs to user {owner}", dir.display());
        created = Some(lock);
        Ok(None)
    })?;
    Ok(created.expect("the wait has ended"))
}

/// A free port, and a socket that keeps outgoing connections from getting it. A server can still listen there.
fn reserve_port() -> anyhow::Result<(u16, OwnedFd)> {
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
    Ok((SocketAddrV4::try_from(net::getsockname(&socket)?)?.port(), socket))
}

/// See the module's description.
pub(crate) struct Scratch<'a> {
    progress: &'a dyn Progress,
    dir: PathBuf,
    port: u16,
    superuser: String,
    daemon: Option<Child>,
    /// On the directory; see [`crate::abandoned`].
    _lock: File,
    _reservation: OwnedFd,
}

impl<'a> Scratch<'a> {
    /// Starts the instance, without the volume's `ALTER SYSTEM` settings, and waits until it is ready.
    pub fn start(
        control: &Client,
        volume: &VolumeInfo,
        engine: EngineRef,
        (options, configure): (&ScratchOptions, Configure<'_>),
        progress: &'a dyn Progress,
    ) -> anyhow::Result<Scratch<'a>> {
        let configure = |command: &mut Command| {
            configure(command)?;
            command.args(engine.table_checker().options);
            Ok(())
        };
        Scratch::start_as_configured(control, volume, engine, (options, &configure), progress)
    }

    /// The same with no settings but the volume's and the caller's.
    pub fn start_as_configured(
        control: &Client,
        volume: &VolumeInfo,
        engine: EngineRef,
        (options, configure): (&ScratchOptions, Configure<'_>),
        progress: &'a dyn Progress,
    ) -> anyhow::Result<Scratch<'a>> {
        let name = format!("verify-{:08x}", volume.id.0 >> 96);
        let instance = options.directory(volume)?;
        let cannot = || cannot_create(instance.parent().unwrap_or(&instance));
        let (port, reservation) = reserve_port().context("cannot find a free port on 127.0.0.1")?;
        let lock = create_locked(&instance, progress).with_context(cannot)?;
        let mut scratch = Scratch {
            progress,
            dir: instance.clone(),
            port,
            superuser: options.superuser.clone(),
            daemon: None,
            _lock: lock,
            _reservation: reservation,
        };
        let (dir, log) = (&scratch.dir, scratch.log());
        // volatile: the log of a temporary instance
        let output = File::create(&log).with_context(cannot)?;
        if is_root() {
            User::find("postgres")?.own(dir)?;
        }

        let version = control.volume_with_engine(volume.id)?.engine;
        let server = if version.name == engine.profile().name {
            version.profile()
        } else {
            engine.profile()
        }
        .server;
        progress.say(&format!("starting {server} on the scratch volume"));
        let mut command = Command::new(&options.program);
        command.args([
            "compute",
            "--name",
            &name,
            "--control",
            control.address(),
            "--volume",
            &volume.name,
        ]);
        command.args(["--port", &port.to_string(), "--cache-size=1GB"]);
        if version.profile().needs_version {
            command.args(["--engine-version", &version.version]);
        }
        configure(&mut command)?;
        command.args(["--supervisor", &runtime::process::id().to_string()]).arg("--dir").arg(dir);
        if let Some(own) = tls::for_cluster(volume.cluster) {
            command.arg("--tls").arg(own.directory());
        }
        command.process_group(0).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let daemon = scratch.daemon.insert(command.spawn().context("cannot start the instance")?);

        let begun = runtime::now();
        loop {
            // An earlier instance of its name that was killed counts as ready until this one is heard.
            let has_opened = control.volume(volume.id).is_ok_and(|now| now.epoch > volume.epoch);
            if has_opened && has_ready_writer(control, volume) {
                return Ok(scratch);
            }
            ensure!(!progress.is_cancelled(), "interrupted");
            if daemon.try_wait()?.is_some() || begun.age() > READY_WITHIN {
                bail!("{server} did not start on the scratch volume:\n{}", last_lines(&log));
            }
            runtime::sleep(POLL_EVERY);
        }
    }

    /// Where it can be reached.
    pub fn server(&self) -> ScratchServer<'_> {
        ScratchServer { dir: &self.dir, port: self.port, superuser: &self.superuser }
    }

    fn log(&self) -> PathBuf {
        self.dir.join("daemon.log")
    }
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take()
            && matches!(daemon.try_wait(), Ok(None))
            && kill_process(Pid::from_child(&daemon), Signal::TERM).is_ok()
        {
            // The daemon kills a server that does not stop in time.
            daemon.wait().ok();
        }
        if let Err(error) = remove_instance(&self.dir) {
            self.progress.say(&format!("warning: cannot remove {}: {error}", self.dir.display()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Mutex;

    use rustix::io::Errno;

    use super::*;

    /// Has locked a directory, and lets go when it hears of a wait.
    struct Holder(Mutex<Option<File>>, PathBuf);

    impl Progress for Holder {
        fn say(&self, line: &str) {
            assert!(line.contains("another process uses"), "{line}");
            let lock = self.0.lock().expect("no panic").take();
            assert!(lock.is_none() || self.1.exists());
        }
    }

    #[test]
    fn a_directory_is_replaced_only_when_its_holder_has_let_go() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let holder = Holder(Mutex::new(abandoned::try_lock(dir.path())?), dir.path().join("old"));
        fs::write(&holder.1, "")?;
        let _lock = create_locked(dir.path(), &holder)?;
        assert!(holder.0.lock().expect("no panic").is_none(), "it has not waited");
        assert!(!holder.1.exists() && abandoned::try_lock(dir.path())?.is_none());
        Ok(())
    }

    #[test]
    fn a_reserved_port_is_in_use_for_clients_and_free_for_a_server() -> anyhow::Result<()> {
        let (port, _reservation) = reserve_port()?;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        let client = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        assert_eq!(net::bind(&client, &address), Err(Errno::ADDRINUSE));
        TcpListener::bind(address)?;
        Ok(())
    }
}
