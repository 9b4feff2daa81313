//! Cancel requests (F9). This finds a client's session by the key that it was given, and so each server's key.

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use super::lock;
use super::writer::CONNECT_WITHIN;

#[derive(Default)]
pub(super) struct Shared {
    pub replica_key: Vec<u8>,
    is_canceled: AtomicBool,
    /// The writer's address and key.
    writer: Mutex<Option<(SocketAddr, Vec<u8>)>>,
}

/// The sessions, by their clients' keys.
#[derive(Default)]
pub(super) struct Sessions(Mutex<HashMap<Vec<u8>, Arc<Shared>>>);

/// A session's entry, until it is dropped.
pub(super) struct Registration<'a> {
    sessions: &'a Sessions,
    key: Vec<u8>,
    shared: Arc<Shared>,
}

impl Sessions {
    pub fn register(&self, key: Vec<u8>, replica_key: Vec<u8>) -> Registration<'_> {
        let shared = Arc::new(Shared { replica_key, ..Shared::default() });
        lock(&self.0).insert(key.clone(), Arc::clone(&shared));
        Registration { sessions: self, key, shared }
    }

    pub fn find(&self, key: &[u8]) -> Option<Arc<Shared>> {
        lock(&self.0).get(key).cloned()
    }
}

impl Shared {
    /// Returns when the writer has taken note. An idle backend ignores the request.
    pub fn cancel(&self) {
        self.is_canceled.store(true, SeqCst);
        let Some((address, key)) = lock(&self.writer).clone() else { return };
        if let Err(error) = send(address, &key) {
            tracing::debug!(%error, "cannot forward a cancel request");
        }
    }
}

fn send(address: SocketAddr, key: &[u8]) -> io::Result<()> {
    let mut socket = TcpStream::connect_timeout(&address, CONNECT_WITHIN)?;
    socket.set_read_timeout(Some(CONNECT_WITHIN))?;
    socket.write_all(&pgwire::startup::cancel(key))?;
    socket.read(&mut [0]).map(drop)
}

impl Registration<'_> {
    pub fn set_writer(&self, writer: Option<(SocketAddr, Vec<u8>)>) {
        *lock(&self.shared.writer) = writer;
    }

    pub fn is_canceled(&self) -> bool {
        self.shared.is_canceled.load(SeqCst)
    }

    pub fn take_cancel(&self) -> bool {
        self.shared.is_canceled.swap(false, SeqCst)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.sessions.0).remove(&self.key);
    }
}
