//! A replica's TCP port. The daemon accepts each client and passes its socket to the current server (rule M13).

use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use daemon::ComputeConfig;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

use crate::catalog::lock;

const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The previous server may still be exiting.
const FREE_WITHIN: Duration = Duration::from_secs(5);
const BACKLOG: i32 = 4096;

#[derive(Default)]
struct Shared {
    server: Mutex<Weak<UnixStream>>,
    is_closed: AtomicBool,
}

/// Free again once it is dropped.
pub struct Port {
    shared: Arc<Shared>,
    threads: Vec<(Arc<TcpListener>, JoinHandle<()>)>,
}

impl Port {
    /// Takes `--listen` as MariaDB does: `*`, or names and addresses between commas.
    pub fn open(config: &ComputeConfig) -> anyhow::Result<Port> {
        let cannot = || format!("cannot listen on {}, port {}", config.listen, config.port);
        let mut addresses = Vec::new();
        for name in config.listen.replace('*', "0.0.0.0,::").split(',') {
            addresses.extend((name.trim(), config.port).to_socket_addrs().with_context(cannot)?);
        }
        addresses.sort_unstable();
        addresses.dedup();
        let mut port = Port { shared: Arc::default(), threads: Vec::new() };
        for address in addresses {
            let listener = match listen(address) {
                Err(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL)
                    if address.is_ipv6() && !port.threads.is_empty() =>
                {
                    continue;
                }
                listener => Arc::new(listener.with_context(cannot)?),
            };
            let (shared, accepting) = (Arc::clone(&port.shared), Arc::clone(&listener));
            let thread = std::thread::Builder::new().name("port".to_owned());
            port.threads.push((listener, thread.spawn(move || accept(&accepting, &shared))?));
        }
        Ok(port)
    }

    pub fn lead_to(&self, server: &Arc<UnixStream>) {
        *lock(&self.shared.server) = Arc::downgrade(server);
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Relaxed);
        for (listener, thread) in self.threads.drain(..) {
            if net::shutdown(&*listener, net::Shutdown::Both).is_ok() {
                thread.join().ok(); // it has nothing to report
            }
        }
    }
}

fn listen(address: SocketAddr) -> Result<TcpListener, Errno> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    let begun = Instant::now();
    loop {
        match net::bind(&socket, &address) {
            Err(Errno::ADDRINUSE) if begun.elapsed() < FREE_WITHIN => {
                std::thread::sleep(LOOK_EVERY)
            }
            bound => {
                return bound.and_then(|()| net::listen(&socket, BACKLOG)).map(|()| socket.into());
            }
        }
    }
}

/// Clients wait while no server takes them.
fn accept(listener: &TcpListener, shared: &Shared) {
    let mut waiting = None;
    while !shared.is_closed.load(Relaxed) {
        waiting = waiting.or_else(|| listener.accept().ok());
        let server = lock(&shared.server).upgrade();
        let passed = waiting.take_if(|(client, _)| {
            server.is_some_and(|server| {
                ipc::descriptor::send(server.as_raw_fd(), client.as_raw_fd()).is_ok()
            })
        });
        if passed.is_none() {
            std::thread::sleep(LOOK_EVERY);
        }
    }
}
