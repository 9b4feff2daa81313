//! The server process: its descriptors and its page misses. It dies with the daemon. `spawn` has its command line,
//! `session` the daemon's sessions in it, `local` the daemon's reads of its files, and `carry` the cache that it inherits.

mod carry;
mod local;
mod option_file;
mod session;
mod spawn;

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
pub use carry::Predecessor;
use daemon::damage;
use innodb::log::PageId;
use innodb::page::PAGE_BYTES;
pub use local::{Inspector, read_page};
use mysql_seam::requests::{FileRequest, receive_frame, send_frame};
use mysql_seam::{Board, Damage, PageRequest, Setup, SharedBoard};
pub use option_file::pass_options;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use session::{ADMIN_SOCKET, LOGIN, numbered};
pub use session::{Reconnecting, SOCKET, Session, connect, in_run, listen_in_run};
use spawn::{PID_FILE, spawn};
pub use spawn::{Role, die_with_parent};

use crate::dialect::Dialect;
use crate::host::Host;
use crate::layout::{self, DATA, FilledBinlogs, Layout, RUN};
use crate::settings;
use crate::storage::{Stop, Storage};

/// Page misses that are served at once.
const PAGE_SOCKETS: usize = 16;
/// "Variable is a read only variable".
const READ_ONLY_VARIABLE: u16 = 1238;
const EXPLAIN_EVERY: Duration = Duration::from_secs(5);

/// What each server has in the `run` folder.
const RUN_FILES: [&str; 3] = [SOCKET, ADMIN_SOCKET, PID_FILE];

/// Killed when dropped.
pub struct Server {
    child: Child,
    dir: PathBuf,
    dialect: &'static Dialect,
    locked: Vec<&'static str>,
    /// Among the servers of a replica.
    pub number: Option<u64>,
    /// Where a replica's server is passed its clients.
    pub clients: Arc<UnixStream>,
    pub board: Arc<SharedBoard>,
    pub inspector: Inspector,
    /// The page threads stop waiting for storage when this is gone.
    alive: Arc<()>,
}

impl Server {
    /// Starts a server on the directory just built. Returns it with the stream of its events.
    pub fn start(
        host: &Host<'_>,
        storage: &Arc<Storage>,
        layout: Layout,
        (role, predecessor): (Role, Option<Predecessor>),
    ) -> anyhow::Result<(Server, UnixStream)> {
        let (dir, number) = (&host.config.dir, role.number());
        let is_replica = number.is_some();
        let data =
            dir.join(number.map(layout::home).unwrap_or_default()).join(DATA).canonicalize()?;
        remove_run_files(dir, number);
        let login = format!(
            "[client]\nuser=sixfold\nskip-ssl\nsocket=\"{}\"\n",
            dir.join(RUN).join(ADMIN_SOCKET).display()
        );
        // volatile: written again at every start
        let service = fs::write(dir.join(RUN).join(LOGIN), login)
            .and_then(|()| listen_in_run(dir, &numbered(ADMIN_SOCKET, number)))
            .context("cannot write the server's run folder")?;
        let (clients, passed) = UnixStream::pair()?;
        clients.set_nonblocking(true)?;
        let has_own_port = matches!(role, Role::Writer | Role::HeldWriter);
        let memory = memfd_create("sixfold-board", MemfdFlags::CLOEXEC)?;
        let board = Arc::new(SharedBoard::map(memory.as_raw_fd())?);
        board.number.store(number.unwrap_or(0), Relaxed);
        layout.old_binlogs.hold(&board);
        // The stream and the socket for inspections come first.
        let pairs = (0..PAGE_SOCKETS + 2).map(|_| UnixStream::pair());
        let (mut ours, theirs): (Vec<_>, Vec<_>) =
            pairs.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
        let sockets = theirs.iter().map(UnixStream::as_raw_fd);
        let inherited = [
            memory.as_raw_fd(),
            service.as_raw_fd(),
            if has_own_port { -1 } else { passed.as_raw_fd() },
        ]
        .into_iter()
        .chain(sockets)
        .collect();
        let manifest = crate::catalog::lock(&storage.catalog).manifest.clone();
        let manifest = manifest.context("the volume holds no database")?;
        let child = spawn(host, &data, role, &manifest, inherited)
            .with_context(|| format!("cannot start {}", host.programs.server.display()))?;
        drop(theirs);
        crate::catalog::lock(&host.shared.servers).push((child.id(), Arc::downgrade(&board)));
        let alive = Arc::new(());
        let watched = Arc::downgrade(&alive);
        let locked = settings::locked(host.programs.series(), is_replica);
        let (mut stream, inspector) = (ours.remove(0), Inspector::new(ours.remove(0))?);
        let server = Server {
            child,
            dir: dir.clone(),
            dialect: host.programs.dialect(),
            locked,
            number,
            clients: Arc::new(clients),
            board,
            inspector,
            alive,
        };
        let setup = Setup {
            is_replica,
            compares_writes: host.config.evict_everything,
            cache_pages: host.config.cache_size / PAGE_BYTES as u64,
            first_lsn: layout.log.first,
            log_bytes: layout.log.file_bytes,
            next_lsn: layout.log.next,
            directory: data.into_os_string().into_encoded_bytes(),
            locked: server.locked.join(",").into_bytes(),
            spaces: layout.spaces,
        };
        stream.write_all(&setup.encode()).context("the server exited at once")?;
        send_frame(stream.as_raw_fd(), &layout.inventory.encode())
            .map_err(std::io::Error::from_raw_os_error)
            .context("the server exited at once")?;
        for socket in ours {
            let (storage, alive) = (Arc::clone(storage), watched.clone());
            let binlogs = Arc::clone(&layout.old_binlogs.filled);
            let inherited = predecessor.clone().map(|old| (old, setup.cache_pages as usize));
            std::thread::Builder::new().name("pages".to_owned()).spawn(move || {
                if let Err(error) = serve_pages(socket, &storage, &binlogs, inherited, &alive) {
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

    pub fn session(&self) -> Reconnecting {
        Reconnecting::new(&self.dir, self.number)
    }

    /// Gone when this is dropped.
    pub fn alive(&self) -> Weak<()> {
        Arc::downgrade(&self.alive)
    }

    /// Makes the instance's data directory and sockets those of this server of a replica.
    pub fn link(&self) -> std::io::Result<()> {
        let link = |target: &Path, path: PathBuf| {
            let new = path.with_extension("new");
            // volatile: written again at every start
            fs::remove_file(&new).ok(); // usually there is none
            std::os::unix::fs::symlink(target, &new).and_then(|()| fs::rename(new, path))
        };
        let Some(number) = self.number else { return Ok(()) };
        for name in RUN_FILES {
            link(numbered(name, self.number).as_ref(), self.dir.join(RUN).join(name))?;
        }
        link(&layout::home(number).join(DATA), self.dir.join(DATA))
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
        // The login blocks until the server has started.
        let (mut attempt, dialect, name) = (None, self.dialect, self.dialect.name);
        let (begun, mut explained) = (Instant::now(), Instant::now());
        loop {
            check()?;
            if let Some(status) = self.exit() {
                if let Some((_, place)) = self.board.damage() {
                    bail!("{name} did not start, because the disk has failed at {place}");
                }
                bail!(
                    "{name} did not start ({status}); the instance's log has the reason, which is \
                     often an unknown or invalid parameter"
                );
            }
            let thread = attempt.take().unwrap_or_else(|| {
                let (session, locked, board) =
                    (self.session(), self.locked.clone(), Arc::clone(&self.board));
                std::thread::spawn(move || probe(session, dialect, &locked, &board))
            });
            if !thread.is_finished() {
                attempt = Some(thread);
            } else if thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))? {
                return Ok(());
            }
            if explained.elapsed() > EXPLAIN_EVERY {
                tracing::info!(seconds = begun.elapsed().as_secs(), "{name} is still starting");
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
        if let Some((kind, place)) = self.board.damage() {
            if kind == Damage::Lost {
                damage::lost(&place, "it is temporary, or a replica's own change");
            }
            damage::discarded(&place);
        }
        remove_run_files(&self.dir, self.number);
    }
}

fn remove_run_files(dir: &Path, number: Option<u64>) {
    // MySQL would take a process that happens to have its last id for the owner of its socket.
    for name in RUN_FILES.into_iter().chain(["mysqld.sock.lock"]) {
        fs::remove_file(dir.join(RUN).join(numbered(name, number))).ok(); // there may be none
    }
}

/// Whether the server is up. Fails unless the preload library has its hold on it (rule M16).
fn probe(
    session: Reconnecting,
    dialect: &Dialect,
    locked: &[&str],
    board: &Board,
) -> anyhow::Result<bool> {
    let Ok(mut session) = session.open() else { return Ok(false) };
    session.query(dialect.sql.probe).ok(); // it always fails
    for name in locked {
        match session.query(&format!("SET GLOBAL {name} = @@GLOBAL.{name}")) {
            Err(mywire::Error::Io(_)) => return Ok(false),
            outcome => ensure!(
                outcome.is_err_and(|error| error.code() == Some(READ_ONLY_VARIABLE)),
                "this build of {} lets users change {name}, so Sixfold does not support it",
                dialect.name
            ),
        }
    }
    ensure!(
        board.hooks_seen.iter().all(|seen| seen.load(Relaxed)),
        "this build of {} does not tell Sixfold of its statements, so it is not supported",
        dialect.name
    );
    Ok(true)
}

/// Answers requests until the server is gone. After an error the socket closes, and that stops the server.
fn serve_pages(
    mut socket: UnixStream,
    storage: &Storage,
    binlogs: &FilledBinlogs,
    inherited: Option<(Predecessor, usize)>,
    alive: &Weak<()>,
) -> anyhow::Result<()> {
    let is_gone = || alive.strong_count() == 0;
    let mut request = [[0; 4]; 3];
    while socket.read_exact(request.as_flattened_mut()).is_ok() {
        if request == FileRequest::FOLLOWS.encode() {
            let Ok(request) = receive_frame(socket.as_raw_fd()) else { break };
            let request = FileRequest::decode(&request).context("unknown request")?;
            let answer = answer_about_file(request, storage, binlogs, &is_gone)?;
            send_frame(socket.as_raw_fd(), &answer).ok(); // the next read fails too
            continue;
        }
        if request == PageRequest::CARRY.encode() {
            if let Some((old, pages_max)) = &inherited
                && let Err(error) = old.send(&socket, storage, *pages_max, &is_gone)
                && !is_gone()
            {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "the new server has only part of its predecessor's cache, and fetches the rest on demand"
                );
            }
            socket.write_all(request.as_flattened()).ok(); // the next read fails too
            continue;
        }
        let PageRequest { space, first, count } = PageRequest::decode(request);
        let ids: Vec<_> =
            (first..first.saturating_add(count)).map(|page| PageId { space, page }).collect();
        let pages = storage.pages(&ids, &is_gone)?;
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

fn answer_about_file(
    request: FileRequest<'_>,
    storage: &Storage,
    binlogs: &FilledBinlogs,
    stop: Stop<'_>,
) -> anyhow::Result<Vec<u8>> {
    match request {
        FileRequest::Bytes { path, at, length } => storage.file_bytes(path, at..at + length, stop),
        // A replica stops copying them after recovery. The others count as empty.
        FileRequest::Binlog(number) => {
            Ok(crate::catalog::lock(binlogs).remove(&number).unwrap_or_default().encode())
        }
        FileRequest::Repaired(block) => {
            damage::repaired(block);
            Ok(Vec::new())
        }
    }
}
