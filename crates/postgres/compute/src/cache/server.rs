//! Requests from PostgreSQL's processes: one connection and one thread per process that has missed
//! a block, plus a few threads that read ahead.

use std::io;
use std::net::Shutdown;
use std::ops::Range;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{Builder, JoinHandle};

use bytes::Bytes;
use seam::space::SpaceRequest;
use seam::{Instance, Request, SegmentName, SharedBoard, bypass, socket};

use crate::cache::connection::Connection;
use crate::cache::fill::Filler;
use crate::cache::local::BLOCK;
use crate::cache::open_files::KEPT_FOR;
use crate::cache::read_ahead::{self, Scans};
use crate::disk::shortage;

/// Stack of a connection's thread: it does little.
const STACK_BYTES: usize = 256 << 10;
/// Threads that read ahead, each with one request in flight: as many as a group has members.
const AHEAD_THREADS: usize = types::COPIES;
/// Chunks waiting to be read ahead; more are dropped, they were only a guess.
const AHEAD_QUEUE: usize = 256;

/// Answers what is not about pages: zero, or the errno that PostgreSQL is to get.
pub type Office = Box<dyn Fn(Request) -> i32 + Send + Sync>;

type Chunk = (SegmentName, Range<u32>);

/// What is left to do when a request has succeeded.
enum Answer {
    Done,
    /// This chunk is worth fetching once the process has its reply.
    ThenFetch(Chunk),
    /// The page goes with the reply.
    Page(Bytes),
}

struct Shared {
    board: SharedBoard,
    filler: Arc<Filler>,
    office: Office,
    ahead: SyncSender<Chunk>,
    stopping: AtomicBool,
    /// Connections, to be closed when another server takes over.
    clients: Mutex<Vec<Weak<UnixStream>>>,
}

/// See the module's description. Stops on drop: what is not answered by then is asked again of the next one.
pub struct Server {
    instance: Instance,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("instance", &self.instance).finish_non_exhaustive()
    }
}

impl Server {
    /// Listens on the instance's socket.
    ///
    /// # Errors
    /// When the socket or a thread cannot be had.
    pub fn start(
        instance: Instance,
        board: SharedBoard,
        filler: Arc<Filler>,
        office: Office,
    ) -> io::Result<Server> {
        let fd = socket::listen(&instance).map_err(io::Error::from_raw_os_error)?;
        // SAFETY: a descriptor just made, which nobody else owns.
        #[expect(unsafe_code, reason = "the socket comes from a crate that knows no std types")]
        let listener = UnixListener::from(unsafe { OwnedFd::from_raw_fd(fd) });
        let (ahead, ranges) = sync_channel(AHEAD_QUEUE);
        let ranges = Arc::new(Mutex::new(ranges));
        for _ in 0..AHEAD_THREADS {
            let (filler, ranges) = (Arc::clone(&filler), Arc::clone(&ranges));
            let worker = Builder::new().name("cache-ahead".to_owned());
            worker.spawn(move || fetch_ahead(&filler, &ranges))?;
        }
        let stopping = AtomicBool::new(false);
        let clients = Mutex::default();
        let shared = Arc::new(Shared { board, filler, office, ahead, stopping, clients });
        let accepting = Arc::clone(&shared);
        let acceptor = Builder::new()
            .name("cache-server".to_owned())
            .spawn(move || accept(&listener, &accepting))?;
        Ok(Server { instance, shared, acceptor: Some(acceptor) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shared.stopping.store(true, SeqCst);
        // The acceptor sits in accept: knock.
        if let Ok(fd) = socket::connect(&self.instance) {
            seam::sys::close(fd);
            if let Some(acceptor) = self.acceptor.take()
                && acceptor.join().is_err()
            {
                tracing::error!("the cache's server thread had panicked");
            }
        }
        let clients = self.shared.clients.lock().unwrap_or_else(PoisonError::into_inner);
        for client in clients.iter().filter_map(Weak::upgrade) {
            // It may be closed already.
            drop(client.shutdown(Shutdown::Both));
        }
    }
}

fn accept(listener: &UnixListener, shared: &Arc<Shared>) {
    loop {
        let accepted = listener.accept();
        if shared.stopping.load(SeqCst) {
            return;
        }
        let started = accepted.and_then(|(stream, _)| {
            let (shared, stream) = (Arc::clone(shared), Arc::new(stream));
            {
                let mut clients = shared.clients.lock().unwrap_or_else(PoisonError::into_inner);
                clients.retain(|client| client.strong_count() > 0);
                clients.push(Arc::downgrade(&stream));
            }
            let thread = Builder::new().name("cache-client".to_owned()).stack_size(STACK_BYTES);
            thread.spawn(move || serve(&shared, &stream))
        });
        if let Err(error) = started {
            // Out of descriptors or threads: PostgreSQL's process tries again by itself.
            tracing::warn!(%error, "cannot accept a connection from PostgreSQL");
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
}

fn serve(shared: &Shared, stream: &UnixStream) {
    let mut scans = Scans::default();
    let mut connection = Connection::new(stream, shared.board);
    while let Some(bytes) = connection.next_request() {
        let Some(request) = Request::decode(&bytes) else {
            if let Some(request) = SpaceRequest::decode(&bytes) {
                if serve_space(shared, &mut connection, request).is_err() {
                    return;
                }
                continue;
            }
            tracing::error!("invalid request on the cache socket; closing the connection");
            return;
        };
        let is_single = matches!(request, Request::Fetch { .. }) && bypass::is_allowed(&bytes);
        let (errno, answer) = match request {
            Request::Prefetch { name, first, count } => {
                look_ahead(shared, &name, first..first.saturating_add(count));
                continue;
            }
            Request::Fetch { name, first, count, hint } => {
                let missed = (name, first..first.saturating_add(count));
                match miss(shared, &mut scans, missed, hint, is_single) {
                    Ok(page @ Answer::Page(_)) => (bypass::PAGE_FOLLOWS, page),
                    Ok(answer) => (0, answer),
                    Err(errno) => (errno, Answer::Done),
                }
            }
            other => ((shared.office)(other), Answer::Done),
        };
        if shared.stopping.load(SeqCst) {
            return; // it may have failed only because of that
        }
        let page = if let Answer::Page(page) = &answer { &page[..] } else { &[] };
        let sent = if is_single {
            connection.reply_to_miss(errno, page)
        } else {
            connection.reply(errno, page)
        };
        if sent.is_err() {
            return;
        }
        if let Answer::ThenFetch((name, blocks)) = answer {
            look_ahead(shared, &name, blocks);
        }
    }
}

/// Answers a process that has found the disk full.
fn serve_space(
    shared: &Shared,
    connection: &mut Connection<'_>,
    request: SpaceRequest,
) -> io::Result<()> {
    let answer = match request {
        SpaceRequest::Room if shortage::make_room(0) => Ok(Bytes::new()),
        SpaceRequest::Read(name, block) => shared.filler.read_through(&name, block),
        SpaceRequest::Write(name, block) => {
            let mut page = vec![0; BLOCK];
            connection.receive(&mut page)?;
            shared.filler.write_through(&name, block, &page.into()).map(|()| Bytes::new())
        }
        _ => Err(libc::ENOSPC),
    };
    if answer.is_err() && shared.stopping.load(SeqCst) {
        return Err(io::ErrorKind::Interrupted.into()); // it may have failed only because of that
    }
    let (errno, page) = answer.map_or_else(|errno| (errno, Bytes::new()), |page| (0, page));
    connection.reply(errno, &page)
}

/// Makes missed blocks present, or passes a single one on.
fn miss(
    shared: &Shared,
    scans: &mut Scans,
    (name, missed): Chunk,
    hint: u32,
    may_bypass: bool,
) -> Result<Answer, i32> {
    let (filler, first) = (&shared.filler, missed.start);
    let Some(local) = filler.open_at(&name, first)? else { return Ok(Answer::Done) };
    if let Some(plan) = scans.note(&name, missed.clone(), hint, filler.window_max())
        && !filler.is_overfull()
    {
        look_ahead(shared, &name, plan.later);
        filler.fetch_chunk(&local, plan.now);
        return filler.fetch_into(&local, missed).map(|()| Answer::Done);
    }
    if may_bypass && let Some(page) = filler.bypass(&local, first)? {
        return Ok(Answer::Page(page));
    }
    filler.fetch_into(&local, missed)?;
    let (chunk, state) = (read_ahead::chunk_of(first), |block| local.map.state(block));
    let is_wanted = read_ahead::is_dense(first, |block| state(block).is_referenced())
        && chunk.clone().any(|block| state(block).is_absent())
        && filler.has_room(&local);
    Ok(if is_wanted { Answer::ThenFetch((name, chunk)) } else { Answer::Done })
}

fn look_ahead(shared: &Shared, name: &SegmentName, blocks: Range<u32>) {
    let blocks = blocks.start..blocks.end.min(seam::BLOCKS_PER_SEGMENT);
    // A full queue drops the guess.
    let mut chunks = read_ahead::chunks(blocks);
    if chunks.any(|chunk| shared.ahead.try_send((*name, chunk)).is_err()) {
        tracing::trace!("read-ahead dropped");
    }
}

fn fetch_ahead(filler: &Filler, chunks: &Mutex<Receiver<Chunk>>) {
    loop {
        let next = chunks.lock().unwrap_or_else(PoisonError::into_inner).recv_timeout(KEPT_FOR);
        match next {
            Ok((name, blocks)) => filler.prefetch(&name, blocks.start, blocks.end - blocks.start),
            Err(RecvTimeoutError::Timeout) => filler.close_old_files(),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
