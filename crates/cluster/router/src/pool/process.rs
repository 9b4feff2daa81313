//! A running PgBouncer. Its files are in memory, so no secret reaches a disk and a crash leaves nothing.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use registry::pooling::Usage;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{
    Pid, Resource, Signal, getrlimit, kill_process, set_parent_process_death_signal,
};
use system::privileges::{User, is_root};

use super::console::{Console, Row};
use super::files::{self, Configuration, FILES, Fixed, MARKER, Tuning, Version};
use super::names::{CONSOLE_DATABASE, PoolName};
use super::stuck::Look;

const VERSION_MIN: Version = (1, 18);
const STARTS_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(5);
/// The share of its file descriptors that clients may take; the rest is for servers.
const CLIENTS_PERCENT: u64 = 90;

/// It is killed when this is dropped, or when the thread that started it ends.
pub(super) struct PgBouncer {
    child: Running,
    console: Console,
    fixed: Fixed,
    files: [File; FILES],
    tuning: Tuning,
    reloads: u64,
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(status) = self.0.kill().and_then(|()| self.0.wait())
            && status.signal() != Some(Signal::KILL.as_raw())
        {
            tracing::warn!(pid = self.0.id(), %status, "PgBouncer has ended by itself");
        }
    }
}

pub(super) struct Program {
    path: PathBuf,
    pub version: Version,
}

impl Program {
    pub fn find() -> anyhow::Result<Program> {
        let path = system::programs::pgbouncer()
            .context("PgBouncer is not installed; run `apt install pgbouncer`")?;
        Ok(Program { version: version(&path)?, path })
    }
}

fn version(program: &Path) -> anyhow::Result<Version> {
    let output = Command::new(program).arg("--version").output();
    let text = String::from_utf8(
        output.with_context(|| format!("cannot run {}", program.display()))?.stdout,
    )?;
    let mut numbers =
        text.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok());
    let version =
        numbers.next().zip(numbers.next()).context("PgBouncer does not tell its version")?;
    ensure!(
        version >= VERSION_MIN,
        "PgBouncer {}.{} is too old; install 1.18 or later",
        version.0,
        version.1
    );
    Ok(version)
}

fn secret() -> anyhow::Result<String> {
    Ok(format!("{:032x}", crate::handoff::random()?))
}

fn write(files: &[File; FILES], contents: [String; FILES]) -> std::io::Result<()> {
    files.iter().zip(contents).try_for_each(|(file, text)| {
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)
    })
}

fn pool_name(row: &Row) -> Option<PoolName> {
    Some(PoolName { database: row.get("database")?.clone(), role: row.get("user")?.clone() })
}

fn look(row: &Row) -> Option<Look> {
    let name = pool_name(row).filter(|name| name.database != CONSOLE_DATABASE)?;
    let sum = |names: &[&str]| {
        names.iter().filter_map(|name| row.get(*name)?.parse::<u32>().ok()).sum::<u32>()
    };
    let (logins, busy) = (sum(&["sv_login"]), sum(&["sv_active", "sv_being_canceled"]));
    let usage = Usage {
        clients: sum(&["cl_active", "cl_waiting"]),
        waiting: sum(&["cl_waiting"]),
        servers: logins + busy + sum(&["sv_idle", "sv_used", "sv_tested"]),
        servers_max: 0,
        wait_ms: sum(&["maxwait"]).saturating_mul(1000).saturating_add(sum(&["maxwait_us"]) / 1000),
    };
    Some(Look { name, usage, logins, busy, waiting_cancels: sum(&["cl_waiting_cancel_req"]) })
}

fn spawn(program: &Path, files: &[File; FILES], settings: &str) -> anyhow::Result<Child> {
    let mut command = Command::new(program);
    command.arg(settings).env_clear().current_dir("/").stdin(Stdio::null()).process_group(0);
    // It refuses to run as root.
    if is_root() {
        let user = User::find("nobody")?;
        command.uid(user.uid).gid(user.gid);
    }
    let descriptors = files.each_ref().map(File::as_raw_fd);
    let prepare = move || {
        for descriptor in descriptors {
            // SAFETY: the files stay open until the program has started.
            fcntl_setfd(unsafe { BorrowedFd::borrow_raw(descriptor) }, FdFlags::empty())?;
        }
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: it only makes system calls.
    unsafe { command.pre_exec(prepare) };
    command.spawn().with_context(|| format!("cannot start {}", program.display()))
}

impl PgBouncer {
    /// Returns when it listens on `listen`. It connects to `servers`.
    pub fn start(
        program: &Program,
        listen: SocketAddr,
        servers: SocketAddr,
        lookup_query: &str,
        configuration: &Configuration,
    ) -> anyhow::Result<PgBouncer> {
        TcpListener::bind(listen).with_context(|| format!("cannot listen on {listen}"))?;
        let create = || memfd_create("pgbouncer", MemfdFlags::CLOEXEC).map(File::from);
        let files = [create()?, create()?, create()?, create()?, create()?, create()?];
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(1 << 20);
        let fixed = Fixed {
            listen,
            servers,
            version: program.version,
            clients_max: descriptors * CLIENTS_PERCENT / 100,
            sockets: format!("sixfold-pgbouncer-{:.16}", secret()?),
            console_password: secret()?,
            lookup_query: lookup_query.to_owned(),
            paths: files.each_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd())),
        };
        let tuning = Tuning { pool_size: 1, ..Tuning::default() };
        write(&files, files::contents(&fixed, configuration, tuning, 0))?;
        let (mut child, begun) =
            (Running(spawn(&program.path, &files, &fixed.paths[0])?), Instant::now());
        loop {
            match Console::connect(&fixed) {
                Ok(console) => {
                    return Ok(PgBouncer { child, console, fixed, files, tuning, reloads: 0 });
                }
                Err(error) if begun.elapsed() > STARTS_WITHIN => {
                    return Err(error.context("PgBouncer does not answer"));
                }
                Err(_) => std::thread::sleep(POLL_EVERY),
            }
            if let Some(status) = child.0.try_wait()? {
                bail!(
                    "PgBouncer has ended at its start ({status}); the router's log has the reason"
                );
            }
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.0.id()
    }

    pub fn version(&self) -> Version {
        self.fixed.version
    }

    pub fn may_open_connections(&self) -> bool {
        self.tuning.pool_size > 0
    }

    pub fn pools(&mut self) -> anyhow::Result<Vec<Look>> {
        Ok(self.console.run("SHOW POOLS")?.iter().filter_map(look).collect())
    }

    /// The server connections that it is opening, each with the address of its own end.
    pub fn new_connections(&mut self) -> anyhow::Result<Vec<(SocketAddr, PoolName)>> {
        let connection = |row: &Row| {
            row.get("state").filter(|state| *state == "new")?;
            let ip = row.get("local_addr")?.parse().ok()?;
            Some((SocketAddr::new(ip, row.get("local_port")?.parse().ok()?), pool_name(row)?))
        };
        Ok(self.console.run("SHOW SERVERS")?.iter().filter_map(connection).collect())
    }

    /// The pools that are known to have a server's parameters for their new clients. A pool forgets them when it has to reconnect.
    pub fn pools_with_parameters(&mut self) -> anyhow::Result<BTreeSet<PoolName>> {
        let is_current = |row: &&Row| {
            row.get("state").is_some_and(|state| ["active", "idle"].contains(&state.as_str()))
                && row.get("close_needed").is_some_and(|flag| flag == "0")
        };
        Ok(self
            .console
            .run("SHOW SERVERS")?
            .iter()
            .filter(is_current)
            .filter_map(pool_name)
            .collect())
    }

    /// It acts on nothing that `work` sends until that has returned.
    pub fn while_stopped(&self, work: impl FnOnce()) -> anyhow::Result<()> {
        let pid = Pid::from_child(&self.child.0);
        kill_process(pid, Signal::STOP).context("cannot pause PgBouncer")?;
        work();
        kill_process(pid, Signal::CONT).context("cannot resume PgBouncer")
    }

    /// Closes the connections of cancel requests. That frees the cancelled server connections, and PgBouncer 1.18 exits if their
    /// lifetime has ended meanwhile.
    pub fn end_cancel_requests(&mut self, requests: Vec<OwnedFd>) -> anyhow::Result<()> {
        let is_affected = self.version() < (1, 19);
        if is_affected {
            self.console.run(&format!("SET server_lifetime = '{}'", u32::MAX))?;
        }
        for socket in requests {
            rustix::net::shutdown(socket, rustix::net::Shutdown::Both).ok(); // it may have ended already
        }
        if is_affected {
            // It has seen the connections end by the time that it reads the command after this one.
            self.console.run("SHOW VERSION")?;
            self.console.run(&format!("SET server_lifetime = '{}'", self.tuning.lifetime()))?;
        }
        Ok(())
    }

    /// Does nothing before 1.24, which can only disconnect all clients of a database.
    pub fn disconnect_clients(&mut self, roles: &BTreeSet<String>) -> anyhow::Result<()> {
        if self.version() < (1, 24) {
            return Ok(());
        }
        let clients = self.console.run("SHOW CLIENTS")?;
        let own =
            clients.iter().filter(|row| row.get("user").is_some_and(|role| roles.contains(role)));
        for id in own.filter_map(|row| row.get("id")) {
            self.console.attempt(&format!("KILL_CLIENT {id}"))?.ok(); // it may have left; the caller counts again
        }
        Ok(())
    }

    pub fn tune(&mut self, wanted: Tuning) -> anyhow::Result<()> {
        let present = std::mem::replace(&mut self.tuning, wanted).settings();
        for (name, value) in wanted.settings().iter().filter(|setting| !present.contains(setting)) {
            self.console.run(&format!("SET {name} = '{value}'"))?;
        }
        Ok(())
    }

    /// Has it read new files, and checks that it has.
    pub fn reload(&mut self, wanted: &Configuration) -> anyhow::Result<()> {
        const FAILED: &str = "PgBouncer cannot load the new rules; the router's log has the reason";
        self.reloads += 1;
        write(&self.files, files::contents(&self.fixed, wanted, self.tuning, self.reloads))?;
        // Before 1.25 this always reports success, and from then on it complains of the TLS settings that are held back.
        self.console.attempt("RELOAD")?.ok();
        let settings = Console::connect(&self.fixed).context(FAILED)?.run("SHOW CONFIG")?;
        let marker = settings.iter().find(|row| row.get("key").is_some_and(|key| key == MARKER));
        ensure!(marker.and_then(|row| row.get("value")) == Some(&self.reloads.to_string()), FAILED);
        Ok(())
    }

    /// Applies the TLS settings of the last reload, and replaces all server connections. Setting any of them does that, and reports a failure.
    pub fn load_tls(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.console.attempt("SET server_tls_protocols = 'secure'")?.is_ok(),
            "PgBouncer cannot use the server's certificate, key or TLS parameters; the router's log has the reason"
        );
        Ok(())
    }

    pub fn reconnect(&mut self) -> anyhow::Result<()> {
        self.console.run("RECONNECT").map(drop)
    }
}

#[cfg(test)]
mod tests {
    use registry::pool_access::Access;
    use registry::pooling::Pooler;

    use super::*;

    #[test]
    fn a_reload_that_fails_is_noticed() -> anyhow::Result<()> {
        let Ok(program) = Program::find() else {
            println!("skipped: pgbouncer is not installed");
            return Ok(());
        };
        let configuration = |certificate| {
            let access = Access { certificate, ..Access::default() };
            Configuration::new(
                program.version,
                &Pooler::default(),
                &access,
                &access,
                &mut Vec::new(),
            )
        };
        // No other test takes ports of this address.
        let address = TcpListener::bind("127.0.64.32:0")?.local_addr()?;
        let good = configuration(None)?;
        let mut bouncer = PgBouncer::start(&program, address, address, "lookup", &good)?;
        let mut load =
            |wanted: &Configuration| bouncer.reload(wanted).and_then(|()| bouncer.load_tls());
        assert!(load(&Configuration { rules: String::new(), ..good.clone() }).is_err());
        let mut bad = configuration(Some(("no certificate".to_owned(), "no key".to_owned())))?;
        assert!(load(&bad).is_err());
        load(&good)?;
        bad.tls.iter_mut().for_each(|tls| tls.restrictions = "no_such_setting = 1\n".to_owned());
        assert!(bouncer.reload(&bad).is_err());
        Ok(())
    }
}
