//! Which local addresses have an open TCP connection. A session through a router has one too, even after a handoff.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use procfs::net::{TcpState, tcp, tcp6};

/// Listing all sockets is slow, so the instances share a list for this long.
const VALID_FOR: Duration = Duration::from_millis(400);

/// The last list, and when it was made.
#[derive(Debug, Default)]
pub(crate) struct Clients(Mutex<Option<(Instant, Vec<SocketAddr>)>>);

impl Clients {
    /// Whether a client is connected to this address; true if that cannot be told.
    pub fn any_at(&self, address: SocketAddr) -> bool {
        let mut last = env::lock(&self.0);
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() > VALID_FOR) {
            *last = tcp().ok().map(|sockets| {
                let all = sockets.into_iter().chain(tcp6().unwrap_or_default());
                let open = all.filter(|socket| socket.state == TcpState::Established);
                (Instant::now(), open.map(|socket| socket.local_address).collect())
            });
        }
        last.as_ref().is_none_or(|(_, open)| open.contains(&address))
    }
}
