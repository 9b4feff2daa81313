//! The MariaDB process: its descriptors, its page misses, and the daemon's sessions in it. It dies with the daemon.

#![expect(unsafe_code, reason = "descriptors are handed over between fork and exec")]

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use innodb::log::PageId;
use innodb::page::PAGE_BYTES;
use mysql_seam::{INHERITED, PageRequest, Setup, SharedBoard};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};

use crate::catalog::lock;
use crate::create::{random, random_password};
use crate::host::Host;
use crate::layout::{DATA, Layout};
use crate::settings;
use crate::storage::Storage;

/// Sockets, the daemon's login and logs, below the instance's directory.
pub const RUN: &str = "run";
pub const SOCKET: &str = "mysqld.sock";
const LOGIN: &str = "client.cnf";
/// The account with which replicas read the binary log, through the relay and the server's Unix socket.
pub const REPLICA_USER: &str = "sixfold_replica";
/// Page misses that are served at once.
const PAGE_SOCKETS: usize = 16;
/// "Variable is a read only variable".
const READ_ONLY_VARIABLE: u16 = 1238;
const EXPLAIN_EVERY: Duration = Duration::from_secs(5);

pub type Session = mywire::Client<UnixStream>;

/// Calls `open` with a short path to `name` in the `run` folder of an instance: a socket's path has at most 107 bytes.
pub fn in_run<T>(
    dir: &Path,
    name: &str,
    open: impl FnOnce(PathBuf) -> std::io::Result<T>,
) -> std::io::Result<T> {
    let run = File::open(dir.join(RUN))?;
    open(format!("/proc/self/fd/{}/{name}", run.as_raw_fd()).into())
}

/// A session with all privileges on the server of the instance in `dir`.
///
/// # Errors
/// When the server is not running, or this user cannot read the directory.
pub fn connect(dir: &Path) -> Result<mywire::Client<UnixStream>, mywire::Error> {
    let login = in_run(dir, LOGIN, fs::read_to_string)?;
    let password =
        login.lines().find_map(|line| line.strip_prefix("password=")).unwrap_or_default();
    let mut session =
        Session::login(in_run(dir, SOCKET, UnixStream::connect)?, "sixfold", password)?;
    // The global values are the user's.
    session.query(
        "SET sql_mode = '', autocommit = 1, tx_read_only = 0, max_statement_time = 0, \
         wait_timeout = 31536000, sql_select_limit = 18446744073709551615",
    )?;
    Ok(session)
}

/// A session that is opened when it is needed, and again after a user has killed it.
pub struct Reconnecting<'a> {
    dir: &'a Path,
    session: Option<Session>,
}

impl<'a> Reconnecting<'a> {
    pub fn new(dir: &'a Path) -> Reconnecting<'a> {
        Reconnecting { dir, session: None }
    }

    pub fn query(&mut self, sql: &str) -> Result<mywire::Rows, mywire::Error> {
        let mut session = self.session.take().map_or_else(|| connect(self.dir), Ok)?;
        let rows = session.query(sql)?;
        self.session = Some(session);
        Ok(rows)
    }
}

/// What a server is started as.
#[derive(Clone, Copy)]
pub enum Role<'a> {
    Replica,
    Writer,
    /// The writer of a copy that is not active (rule M10), with the statement that defines its activation procedure.
    HeldWriter(&'a str),
}

/// Killed when dropped.
pub struct Server {
    child: Child,
    dir: PathBuf,
    is_replica: bool,
    pub board: Arc<SharedBoard>,
    /// The page threads stop waiting for storage when this is gone.
    _alive: Arc<()>,
}

impl Server {
    /// Starts a server on the directory just built. Returns it with the stream of its events.
    pub fn start(
        host: &Host<'_>,
        storage: &Arc<Storage>,
        layout: Layout,
        role: Role<'_>,
    ) -> anyhow::Result<(Server, UnixStream)> {
        let is_replica = matches!(role, Role::Replica);
        let dir = &host.config.dir;
        let data = dir.join(DATA).canonicalize()?;
        write_accounts(dir, storage, role).context("cannot write the server's run folder")?;
        let memory = memfd_create("sixfold-board", MemfdFlags::CLOEXEC)?;
        let board = Arc::new(SharedBoard::map(memory.as_raw_fd())?);
        layout.old_binlogs.hold(&board);
        let pairs = (0..=PAGE_SOCKETS).map(|_| UnixStream::pair());
        let (mut ours, theirs): (Vec<_>, Vec<_>) =
            pairs.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
        let sockets = theirs.iter().map(UnixStream::as_raw_fd);
        let inherited = [memory.as_raw_fd()].into_iter().chain(sockets).collect();
        let child = spawn(host, &data, role, inherited)
            .with_context(|| format!("cannot start {}", host.options.programs.server.display()))?;
        drop(theirs);
        let alive = Arc::new(());
        let watched = Arc::downgrade(&alive);
        let server = Server { child, dir: dir.clone(), is_replica, board, _alive: alive };
        let mut stream = ours.remove(0);
        let setup = Setup {
            is_replica,
            compares_writes: host.config.evict_everything,
            cache_pages: host.config.cache_size / PAGE_BYTES as u64,
            first_lsn: layout.log.ring.first_lsn,
            log_bytes: layout.log.ring.file_bytes,
            next_lsn: layout.log.next_lsn,
            directory: data.into_os_string().into_encoded_bytes(),
            locked: settings::locked(is_replica).join(",").into_bytes(),
            spaces: layout.spaces,
        };
        stream.write_all(&setup.encode()).context("MariaDB exited at once")?;
        for socket in ours {
            let (storage, alive) = (Arc::clone(storage), watched.clone());
            std::thread::Builder::new().name("pages".to_owned()).spawn(move || {
                if let Err(error) = serve_pages(socket, &storage, &alive) {
                    tracing::error!(error = format!("{error:#}"), "cannot serve a page");
                }
            })?;
        }
        let (storage, board) = (Arc::clone(storage), Arc::clone(&server.board));
        let fill =
            move || layout.old_binlogs.fill(&storage, &board, &|| watched.strong_count() == 0);
        std::thread::Builder::new().name("binlogs".to_owned()).spawn(fill)?;
        Ok((server, stream))
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// How it ended, if it has.
    pub fn exit(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until it accepts sessions and refuses unsafe settings (rule M4). `check` ends the wait with its error.
    pub fn wait_ready(
        &mut self,
        check: &mut dyn FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // The server listens before it has finished starting, so the login may block.
        let (dir, is_replica) = (self.dir.clone(), self.is_replica);
        let mut attempt = None;
        let (begun, mut explained) = (Instant::now(), Instant::now());
        loop {
            check()?;
            if let Some(status) = self.exit() {
                bail!(
                    "MariaDB did not start ({status}); the instance's log has the reason, which is \
                     often an unknown or invalid parameter"
                );
            }
            let dir = dir.clone();
            let thread = attempt
                .take()
                .unwrap_or_else(|| std::thread::spawn(move || probe(&dir, is_replica)));
            if !thread.is_finished() {
                attempt = Some(thread);
            } else if thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))? {
                return Ok(());
            }
            if explained.elapsed() > EXPLAIN_EVERY {
                tracing::info!(seconds = begun.elapsed().as_secs(), "MariaDB is still starting");
                explained = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Asks for a clean shutdown.
    pub fn terminate(&mut self) {
        if self.exit().is_none() {
            kill_process(Pid::from_child(&self.child), Signal::TERM).ok(); // it may just have exited
        }
    }

    pub fn kill(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok(); // as above
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Whether the server is up.
fn probe(dir: &Path, is_replica: bool) -> anyhow::Result<bool> {
    let mut session = match connect(dir) {
        Ok(session) => session,
        Err(mywire::Error::Io(_)) => return Ok(false),
        Err(error) => return Err(error).context("cannot log in to MariaDB"),
    };
    for name in settings::locked(is_replica) {
        let scope = if name == "sql_log_bin" { "SESSION" } else { "GLOBAL" };
        match session.query(&format!("SET {scope} {name} = @@{scope}.{name}")) {
            Err(mywire::Error::Io(_)) => return Ok(false),
            outcome => ensure!(
                outcome.is_err_and(|error| error.code() == Some(READ_ONLY_VARIABLE)),
                "this build of MariaDB lets users change {name}, so Sixfold does not support it"
            ),
        }
        // A scheduled event can run before the variables are locked.
        let Ok(rows) = session.query(&format!("SELECT @@{scope}.{name}")) else { return Ok(false) };
        let value = rows.value().unwrap_or_default();
        ensure!(settings::is_kept(name, value), "{name} was set to {value} while MariaDB started");
    }
    Ok(true)
}

/// The server recreates the daemon's two accounts at each start, whatever users have done to them.
fn write_accounts(dir: &Path, storage: &Storage, role: Role<'_>) -> anyhow::Result<()> {
    let run = dir.join(RUN);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&run)?;
    let manifest =
        lock(&storage.catalog).manifest.clone().context("the volume holds no database")?;
    let password = random_password()?;
    let [own, replica] =
        [&password, &manifest.replica_password].map(|text| mywire::password_hash(text));
    let statements = format!(
        "SET sql_log_bin = 0, sql_mode = '', tx_read_only = 0;\n\
         CREATE OR REPLACE USER sixfold@localhost IDENTIFIED BY PASSWORD '{own}' PASSWORD EXPIRE NEVER;\n\
         GRANT ALL ON *.* TO sixfold@localhost WITH GRANT OPTION;\n\
         CREATE OR REPLACE USER {REPLICA_USER}@localhost IDENTIFIED BY PASSWORD '{replica}' PASSWORD EXPIRE NEVER;\n\
         GRANT REPLICATION SLAVE ON *.* TO {REPLICA_USER}@localhost;\n"
    );
    let procedure = match role {
        Role::Replica => "",
        Role::Writer => "DROP PROCEDURE IF EXISTS mysql.sixfold_activate;\n",
        Role::HeldWriter(definition) => definition,
    };
    fs::write(run.join("accounts.sql"), statements + procedure)?;
    let socket = run.join(SOCKET);
    let login =
        format!("[client]\nuser=sixfold\npassword={password}\nsocket=\"{}\"\n", socket.display());
    fs::remove_file(socket).ok(); // usually there is none
    Ok(fs::write(run.join(LOGIN), login)?)
}

fn spawn(
    host: &Host<'_>,
    data: &Path,
    role: Role<'_>,
    inherited: Vec<RawFd>,
) -> anyhow::Result<Child> {
    let config = host.config;
    let run = config.dir.join(RUN).display().to_string();
    let numbers = [std::process::id().cast_signed()].into_iter().chain(inherited.iter().copied());
    // A position in the binary log includes this number, so no two servers ever give one to different transactions.
    let server_id = (u128::from_le_bytes(random()?) as u32).max(2);
    // LD_PRELOAD cannot hold a space or a colon, which the directory's path may.
    let shim = config.shim.strip_prefix(&config.dir).map(|name| Path::new(".").join(name));
    let held: &[&str] = match role {
        Role::HeldWriter(_) if host.settings.runs_events() => {
            &["--skip-slave-start", "--event-scheduler=OFF"]
        }
        Role::HeldWriter(_) => &["--skip-slave-start"],
        Role::Replica | Role::Writer => &[],
    };
    let mut command = Command::new(&host.options.programs.server);
    command
        .args(["--no-defaults", "--tmpdir=../tmp"])
        .args(host.settings.arguments(matches!(role, Role::Replica)))
        .args(held)
        .arg(format!("--basedir={}", host.options.programs.base.display()))
        .arg(format!("--datadir={}", data.display()))
        .args([format!("--port={}", config.port), format!("--bind-address={}", config.listen)])
        .args([format!("--socket=../{RUN}/{SOCKET}"), format!("--pid-file={run}/mysqld.pid")])
        .args([format!("--init-file={run}/accounts.sql"), format!("--server-id={server_id}")])
        .arg("--port-open-timeout=5")
        .env("LD_PRELOAD", shim.as_ref().unwrap_or(&config.shim))
        .env(INHERITED, numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(","))
        .env_remove("NOTIFY_SOCKET")
        .current_dir(&config.dir)
        .process_group(0)
        .stdin(Stdio::null());
    // SAFETY: the closure makes only system calls, which are safe between fork and exec.
    unsafe {
        command.pre_exec(move || {
            let is_kept = |fd: &RawFd| libc::fcntl(*fd, libc::F_SETFD, 0) == 0;
            match inherited.iter().all(is_kept)
                && libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) == 0
            {
                true => Ok(()),
                false => Err(std::io::Error::last_os_error()),
            }
        });
    }
    Ok(command.spawn()?)
}

/// Answers requests until the server is gone. After an error the socket closes, and that stops the server.
fn serve_pages(mut socket: UnixStream, storage: &Storage, alive: &Weak<()>) -> anyhow::Result<()> {
    let mut request = [[0; 4]; 3];
    while socket.read_exact(request.as_flattened_mut()).is_ok() {
        let PageRequest { space, first, count } = PageRequest::decode(request);
        let ids: Vec<_> =
            (first..first.saturating_add(count)).map(|page| PageId { space, page }).collect();
        let pages = storage.pages(&ids, &|| alive.strong_count() == 0)?;
        storage.stats.demanded.fetch_add(count.into(), Relaxed);
        let mut answer = vec![0; count as usize * PAGE_BYTES];
        for (place, page) in answer.chunks_mut(PAGE_BYTES).zip(pages) {
            let page = page.unwrap_or_default();
            place[..page.len()].copy_from_slice(&page);
        }
        if socket.write_all(&answer).is_err() {
            break;
        }
    }
    Ok(())
}
