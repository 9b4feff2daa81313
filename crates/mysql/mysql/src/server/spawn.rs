//! A server's command line and environment.

#![expect(unsafe_code, reason = "descriptors are handed over between fork and exec")]

use std::os::fd::RawFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use mysql_seam::{INHERITED, INSTANCE, RELEASE};
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

use super::session::{SOCKET, numbered};
use crate::catalog::Manifest;
use crate::create::random;
use crate::host::Host;
use crate::layout::RUN;

pub const PID_FILE: &str = "mysqld.pid";

/// What a server is started as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// With its number.
    Replica(u64),
    Writer,
    /// The writer of a copy that is not active (rule M10).
    HeldWriter,
    /// A writer without clients, for `mariadb-upgrade` (rule M18).
    Upgrade,
    /// The same without its privilege tables.
    Repair,
    /// A writer without clients, which recovers with the binary log before that is removed (rule M25).
    LastRecovery,
}

impl Role {
    pub fn number(self) -> Option<u64> {
        if let Role::Replica(number) = self { Some(number) } else { None }
    }
}

/// Without a certificate, MariaDB 11.8 spends seconds of every start on making one with RSA.
fn certificate(host: &Host<'_>) -> anyhow::Result<Option<String>> {
    if !host.settings.makes_certificate(host.programs.series()) {
        return Ok(None);
    }
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let path = host.config.dir.join(RUN).join("self-signed.pem");
    // volatile: written again at every start
    std::fs::write(&path, made.cert.pem() + &made.signing_key.serialize_pem())?;
    Ok(Some(format!("--ssl-cert={}", path.display())))
}

/// An `inherited` descriptor of -1 stands for none.
pub fn spawn(
    host: &Host<'_>,
    data: &Path,
    role: Role,
    manifest: &Manifest,
    inherited: Vec<RawFd>,
) -> anyhow::Result<Child> {
    let config = host.config;
    let run = config.dir.join(RUN).display().to_string();
    let numbers = [std::process::id().cast_signed(), config.port.into()]
        .into_iter()
        .chain(inherited.iter().copied());
    // A position in the binary log includes this number, so no two servers ever give one to different transactions.
    let server_id = (u128::from_le_bytes(random()?) as u32).max(2);
    // LD_PRELOAD cannot hold a space or a colon, which the directory's path may.
    let dialect = host.programs.dialect();
    let instance = config.dir.canonicalize()?;
    let start = if dialect.starts_in_data { data } else { &instance };
    let depth =
        start.strip_prefix(&instance).context("the data directory is elsewhere")?.iter().count();
    let way_back = PathBuf::from("./".to_owned() + &"../".repeat(depth));
    let shim = config.shim.strip_prefix(&config.dir).map(|name| way_back.join(name));
    let known = &dialect.options;
    let held: Vec<&str> = match role {
        Role::HeldWriter if host.settings.runs_events() => {
            vec![known.held, "--event-scheduler=OFF"]
        }
        Role::HeldWriter => vec![known.held],
        Role::Upgrade | Role::LastRecovery => {
            [&[known.held, "--event-scheduler=DISABLED"], known.without_clients].concat()
        }
        Role::Repair => [&[known.held, "--skip-grant-tables"], known.without_clients].concat(),
        Role::Replica(_) | Role::Writer => Vec::new(),
    };
    let mut command = Command::new(&host.programs.server);
    let mut options = vec!["--tmpdir=../tmp".to_owned()];
    options.extend(certificate(host)?);
    options.extend(manifest.needed_options());
    options.extend(host.settings.arguments(host.programs.series(), role.number().is_some()));
    super::option_file::pass_options(&mut command, &options)?;
    command
        .args(held)
        .args(if manifest.has_no_binlog { known.without_binlog } else { &[] })
        .arg(format!("--basedir={}", host.programs.base.display()))
        .arg(format!("--datadir={}", data.display()))
        .args([format!("--port={}", config.port), format!("--bind-address={}", config.listen)])
        .arg(format!("--socket=../{RUN}/{}", numbered(SOCKET, role.number())))
        .arg(format!("--pid-file={run}/{}", numbered(PID_FILE, role.number())))
        .arg(format!("--server-id={server_id}"))
        .arg("--port-open-timeout=5")
        .env("LD_PRELOAD", shim.as_ref().unwrap_or(&config.shim))
        .env(INHERITED, numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(","))
        .env(INSTANCE, config.name.as_str())
        .env(RELEASE, host.programs.release())
        .envs(host.settings.changes_ddl().then_some((mysql_seam::CHANGES_DDL, "1")))
        .env_remove("NOTIFY_SOCKET")
        .current_dir(start)
        .process_group(0)
        .stdin(Stdio::null());
    // SAFETY: the closure makes only system calls, which are safe between fork and exec.
    unsafe {
        command.pre_exec(move || {
            let is_kept = |fd: &RawFd| *fd < 0 || libc::fcntl(*fd, libc::F_SETFD, 0) == 0;
            inherited.iter().all(is_kept).then_some(()).ok_or_else(std::io::Error::last_os_error)
        });
    }
    die_with_parent(&mut command);
    Ok(command.spawn()?)
}

/// Has the program killed when the thread that starts it ends.
pub fn die_with_parent(command: &mut Command) {
    let parent = getpid();
    let arm = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // A parent that has died already sends no signal.
        if getppid() == Some(parent) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: the closure makes only system calls.
    unsafe { command.pre_exec(arm) };
}
