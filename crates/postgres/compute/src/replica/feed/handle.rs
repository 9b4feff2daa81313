//! The replica's handle on its feed: starts and stops it, and tells how far it has come.

use std::fs::File;
use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use link::Party;
use pgwal::ControlFile;
use seam::Request;
use types::{Epoch, History, Lsn, Timeline};

use super::sender;
use super::source::Source;
use crate::bootstrap::timelines::Lineage;
use crate::daemon::host::Host;
use crate::daemon::region;
use crate::relay::tunnel;
use crate::replica::log::ReplicaLog;
use crate::replica::upstream::{leave_primary, write_upstream};
use crate::replica::view::Whereabouts;
use crate::server::files::make_directory;
use crate::server::process::Server;

/// With the value `volume`, a replica follows its volume outside a secondary region too.
const SETTING: &str = "sixfold.wal_source";
/// Names the socket. Tunnels to relays use lower numbers.
const PORT: u16 = 1000;
/// After so long without an answer from storage, the lag is unknown.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
const LEAVES_WITHIN: Duration = Duration::from_millis(500);

/// Whether this instance, as a replica, is to follow its volume.
pub(in crate::replica) fn is_wanted(host: &Host<'_>) -> bool {
    let asks = |(name, value): &(String, String)| {
        name.eq_ignore_ascii_case(SETTING) && value.trim_matches('\'') == "volume"
    };
    region::is_secondary() || host.config.settings.iter().any(asks)
}

/// One standby's way to the volume's log. It does nothing until it is started.
pub(in crate::replica) struct Feed {
    source: Arc<Source>,
    listener: Mutex<Option<Listener>>,
    /// How often the server has run its `restore_command`.
    file_requests: AtomicU64,
}

/// The socket; sessions end when this is dropped.
struct Listener {
    socket: Arc<UnixListener>,
    /// libpq may reach the socket through this descriptor.
    _directory: File,
    _running: Arc<()>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Ends the thread that accepts.
        rustix::net::shutdown(&*self.socket, rustix::net::Shutdown::Both).ok();
    }
}

impl Feed {
    /// A feed for the server with this control file.
    pub(in crate::replica) fn new(
        host: &Host<'_>,
        (whereabouts, party): (Arc<Whereabouts>, Party),
        log: Arc<ReplicaLog>,
        control: &ControlFile,
    ) -> Feed {
        let source = Source {
            whereabouts,
            party,
            log,
            pgdata: host.server.pgdata(),
            version: control.version(),
            system_id: control.system_id,
            segment_size: control.wal_segment_size,
            started_at: control.min_recovery_point,
            known: Mutex::default(),
        };
        Feed {
            source: Arc::new(source),
            listener: Mutex::default(),
            file_requests: AtomicU64::new(0),
        }
    }

    fn listener(&self) -> MutexGuard<'_, Option<Listener>> {
        self.listener.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Listens, and makes this the server's primary once it reads its settings.
    pub(in crate::replica) fn start(&self, host: &Host<'_>) -> anyhow::Result<()> {
        let port = if host.server.port == PORT { PORT + 1 } else { PORT };
        let sockets = host.server.socket_directory();
        make_directory(&sockets)?;
        let path = sockets.join(format!(".s.PGSQL.{port}"));
        std::fs::remove_file(&path).ok(); // an earlier feed's
        let socket = UnixListener::bind(&path)
            .with_context(|| format!("cannot listen on {}", path.display()))?;
        let (socket, running, directory) = (Arc::new(socket), Arc::new(()), File::open(&sockets)?);
        let address = (tunnel::libpq_host(&sockets, &directory), port);
        let (own, source) = (Arc::clone(&socket), Arc::clone(&self.source));
        let wanted = Arc::downgrade(&running);
        let accept = move || sender::accept(&own, &source, &wanted);
        std::thread::Builder::new().name("feed".to_owned()).spawn(accept)?;
        *self.listener() = Some(Listener { socket, _directory: directory, _running: running });
        write_upstream(&self.source.pgdata, host.config.name.as_str(), address)
    }

    /// Ends its sessions.
    pub(in crate::replica) fn stop(&self) {
        *self.listener() = None;
    }

    /// Ends the stream before a promotion. PostgreSQL may sleep for seconds if it is promoted while it still waits on
    /// the stream, so this returns once it looks for WAL in files.
    pub(in crate::replica) fn leave(&self, server: &Server) -> anyhow::Result<()> {
        leave_primary(&self.source.pgdata)?;
        server.reload()?;
        let (before, begun) = (self.file_requests.load(SeqCst), Instant::now());
        self.stop();
        while self.file_requests.load(SeqCst) == before && begun.elapsed() < LEAVES_WITHIN {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Refuses requests for files while the feed runs, except for timeline histories once the server streams. Before that,
    /// a history could contradict the prelude, which may lie before its own timeline begins.
    pub(in crate::replica) fn answer(&self, request: &Request) -> Option<i32> {
        let Request::Restore { timeline, segment } = *request else { return None };
        self.file_requests.fetch_add(1, SeqCst);
        let is_running = self.is_running();
        let known = self.source.known();
        let is_withheld = known.heard.is_none() || known.own.is_some_and(|own| timeline >= own.0);
        (is_running && (segment.is_some() || is_withheld)).then_some(libc::ENOENT)
    }

    /// Whether the server streams from here.
    pub(in crate::replica) fn is_running(&self) -> bool {
        self.listener().is_some()
    }

    /// The volume's durable point, if storage has answered lately.
    pub(in crate::replica) fn durable(&self) -> Option<Lsn> {
        let known = self.source.known();
        known.heard.filter(|at| at.elapsed() < HEARD_WITHIN).map(|_| known.durable)
    }

    /// Whether the server has replayed a record of the timeline that this epoch writes (D103).
    pub(in crate::replica) fn has_reached(&self, epoch: Epoch) -> bool {
        let (known, replayed) = (self.source.known(), self.source.whereabouts.replayed());
        let Some(entry) = known.history.entries().iter().find(|of| of.epoch == epoch) else {
            return false;
        };
        let lineage = Lineage::of(&known.history, self.source.segment_size, known.durable);
        lineage.range(entry.timeline).is_some_and(|(begins, _)| replayed > begins)
    }

    /// This instance is opening `timeline`; called before the epoch's first record is written.
    pub(in crate::replica) fn withhold(&self, timeline: Timeline) {
        self.source.known().own = Some(timeline);
    }

    /// The epoch's first record is durable, which the nodes have not been told yet.
    pub(in crate::replica) fn continue_to(&self, history: &History, end: Lsn) {
        self.source.learn(history, end);
    }

    /// The settings that the log now requires of a standby; none if they have not changed since the last call.
    pub(in crate::replica) fn take_least(&self) -> Vec<(String, u64)> {
        std::mem::take(&mut self.source.known().least)
    }

    /// Why the server cannot go on, if it cannot.
    pub(in crate::replica) fn stuck(&self) -> Option<String> {
        self.source.known().stuck.clone()
    }
}
