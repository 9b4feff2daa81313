//! Where PgBouncer's server connections come in (rule `only-pgbouncer-passes`).
//!
//! They reach the server under the router's address, so nothing else may pass. Each waits until PgBouncer's console has shown it
//! as its own. That also tells its role and database, which TLS hides from the router.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use env::lock;
use pgwire::startup::{Asked, Packet, parse};
use ring::hmac;
use rustix::net::{Shutdown, shutdown};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::budget::{Budget, State};
use super::lookup::{AGE_MAX, Directory, Lookups, read_startup};
use super::names::{LOOKUP_USER, PoolName};
use crate::relay::{peek, prepare};
use crate::routes::Wish;
use crate::seats::Seat;
use crate::session::{Hall, serve, serve_observed};

const FIRST_PACKET_WITHIN: Duration = Duration::from_secs(30);
/// Without the writer to fall back on, a replica that lags is better than none.
const ANY_REPLICA: Wish = Wish::Readers { lag_max: Duration::MAX, or_writer: false };

/// New connections by their source. Each is sent its pool, or is closed when its sender is dropped.
pub(super) type Unidentified = BTreeMap<SocketAddr, oneshot::Sender<PoolName>>;

/// What a pool's connections and its supervisor share.
pub(crate) struct Gate {
    pub(super) endpoint: SocketAddr,
    decoy_key: hmac::Key,
    directory: watch::Receiver<Directory>,
    /// The text of `auth_query`, which is a secret.
    pub(super) lookup_query: String,
    pub(super) budget: Arc<Mutex<Budget>>,
    pub(super) supervisor: OnceLock<Thread>,
    pub(super) unidentified: Mutex<Unidentified>,
    /// These have sent their startup packet.
    pub(super) withdrawn_logins: Mutex<Vec<std::net::TcpStream>>,
    /// The servers have got these. Closing them tells PgBouncer so.
    pub(super) forwarded_cancels: Mutex<Vec<OwnedFd>>,
    pub(super) last_login: Mutex<Option<Instant>>,
    pub(super) replicas_only: AtomicBool,
}

impl Gate {
    pub(super) fn new(
        endpoint: SocketAddr,
        budget: Arc<Mutex<Budget>>,
        directory: watch::Receiver<Directory>,
    ) -> io::Result<Gate> {
        Ok(Gate {
            endpoint,
            decoy_key: hmac::Key::new(hmac::HMAC_SHA256, &crate::handoff::random()?.to_le_bytes()),
            directory,
            lookup_query: format!("lookup {:032x}", crate::handoff::random()?),
            budget,
            supervisor: OnceLock::new(),
            unidentified: Mutex::default(),
            withdrawn_logins: Mutex::default(),
            forwarded_cancels: Mutex::default(),
            last_login: Mutex::default(),
            replicas_only: AtomicBool::new(false),
        })
    }

    /// The servers that new connections may go to.
    pub(super) fn wish(&self, usual: &Wish) -> Wish {
        if self.replicas_only.load(SeqCst) { ANY_REPLICA } else { usual.clone() }
    }

    pub(super) fn wake_supervisor(&self) {
        self.supervisor.get().into_iter().for_each(Thread::unpark);
    }

    /// Closes the connections that wait for the supervisor.
    pub(super) fn close_pending(&self) {
        lock(&self.unidentified).clear();
        lock(&self.withdrawn_logins).clear();
        lock(&self.forwarded_cancels).clear();
    }

    /// Serves a connection to its end.
    pub async fn serve(
        &self,
        hall: Arc<Hall>,
        wish: Arc<Wish>,
        stream: TcpStream,
        from: SocketAddr,
    ) {
        // PgBouncer knows its own end of the connection by the time that it sends something.
        let Ok(Ok(first)) = timeout(FIRST_PACKET_WITHIN, peek(&stream)).await else { return };
        if let Ok(Some((Packet::Cancel(_), _))) = parse(&first, &mut Asked::default()) {
            let socket = stream.as_fd().try_clone_to_owned();
            serve(hall, wish, stream, from).await;
            lock(&self.forwarded_cancels).extend(socket);
            return self.wake_supervisor();
        }
        prepare(&stream).ok(); // without it, a login only takes longer
        match self.identify(&stream, from).await {
            Some(pool) if pool.role == LOOKUP_USER => {
                self.serve_lookups(stream, pool.database).await
            }
            Some(pool) => self.serve_session(hall, &wish, stream, from, pool).await,
            None => tracing::debug!(%from, "closed a connection to a pooler's private port"),
        }
    }

    async fn identify(&self, stream: &TcpStream, from: SocketAddr) -> Option<PoolName> {
        let (sender, pool) = oneshot::channel();
        lock(&self.unidentified).insert(from, sender);
        self.wake_supervisor();
        tokio::select! {
            pool = pool => pool.ok(),
            () = closed(stream) => None,
        }
    }

    async fn serve_lookups(&self, stream: TcpStream, database: String) {
        let note_login = || {
            *lock(&self.last_login) = Some(Instant::now());
            if self.directory.borrow().current_at.is_none_or(|at| at.elapsed() >= AGE_MAX) {
                self.wake_supervisor();
            }
        };
        let (directory, decoy_key) = (self.directory.clone(), &self.decoy_key);
        let lookups = Lookups {
            stream,
            database,
            directory,
            decoy_key,
            query: &self.lookup_query,
            note_login: &note_login,
        };
        if let Err(error) = lookups.serve().await {
            tracing::trace!(%error, "a pooler's connection for lookups has ended");
        }
    }

    async fn serve_session(
        &self,
        hall: Arc<Hall>,
        wish: &Wish,
        stream: TcpStream,
        from: SocketAddr,
        pool: PoolName,
    ) {
        let Ok(socket) = stream.as_fd().try_clone_to_owned() else { return };
        let (ticket, mut state) = lock(&self.budget).request(self.endpoint, pool, Instant::now());
        if *state.borrow() == State::Waiting {
            self.wake_supervisor();
            tokio::select! {
                _ = state.changed() => {}
                () = closed(&stream) => {}
            }
        }
        if *state.borrow() == State::Granted {
            let note_server = |seat: &Seat| lock(&self.budget).note_server(ticket, &seat.server);
            // This also ends a session whose socket the backend has, and the session's end then shows that the backend is gone.
            let end_when_told = async {
                drop(state.wait_for(|state| *state == State::Ended).await);
                shutdown(&socket, Shutdown::Both).ok(); // it may have ended already
                std::future::pending().await
            };
            tokio::select! {
                () = serve_observed(hall, Arc::new(self.wish(wish)), stream, from, note_server) => {}
                () = end_when_told => {}
            }
        } else if *state.borrow() == State::Withdrawn && read_startup(&stream).await.is_ok() {
            lock(&self.withdrawn_logins).extend(stream.into_std());
            self.wake_supervisor();
        }
        lock(&self.budget).release(ticket, Instant::now());
    }
}

/// This interest ignores the unread packet, but not the end of the connection.
async fn closed(stream: &TcpStream) {
    stream.ready(Interest::PRIORITY).await.ok();
}
