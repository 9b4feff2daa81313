//! Serves the zone over UDP and TCP, on one thread.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use prometheus_client::metrics::counter::Counter;
use registry::Client;
use telemetry::Metrics;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::sources::{Config, Sources};
use crate::zone::{Response, Transport};

const QUERY_BYTES_MAX: usize = 4096;
const CONNECTIONS_MAX: usize = 256;
/// For one query and its response on a connection.
const EXCHANGE_WITHIN: Duration = Duration::from_secs(10);
/// Most datagrams that wait for the control plane; further ones are answered at once.
const WAITING_MAX: usize = 1024;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A name server's sockets. Binding is a step of its own, so that a process can drop its privileges after it.
#[derive(Debug)]
pub struct Server {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

#[derive(Clone, Debug)]
struct Responder {
    sources: Arc<Sources>,
    queries: Counter,
}

impl Server {
    /// Binds UDP and TCP.
    ///
    /// # Errors
    /// When the address is in use, or this process may not use it.
    pub fn bind(address: SocketAddr) -> anyhow::Result<Server> {
        let bind = || {
            let udp = std::net::UdpSocket::bind(address)?;
            let tcp = std::net::TcpListener::bind(address)?;
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            Ok(Server { udp, tcp })
        };
        bind().map_err(|error: io::Error| {
            let remedy = match error.kind() {
                io::ErrorKind::PermissionDenied => "this port needs root or CAP_NET_BIND_SERVICE",
                io::ErrorKind::AddrInUse => {
                    "stop the other name server, or bind it to other addresses"
                }
                _ => "choose an address of this host",
            };
            anyhow::anyhow!("cannot serve DNS on {address}: {error}; {remedy}")
        })
    }

    /// Serves in the background until the process exits.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(self, config: Config, control: Client, metrics: &Metrics) -> anyhow::Result<()> {
        let queries = metrics.counter("dns_queries", "DNS queries received");
        let responder = Responder { sources: Sources::start(config, control, metrics)?, queries };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("cannot start a runtime")?;
        let entered = runtime.enter();
        let (udp, tcp) = (UdpSocket::from_std(self.udp)?, TcpListener::from_std(self.tcp)?);
        drop(entered);
        runtime.spawn(responder.clone().serve_udp(Arc::new(udp)));
        let thread = std::thread::Builder::new().name("dns".to_owned());
        let serve = move || runtime.block_on(responder.serve_tcp(tcp));
        thread.spawn(serve).map(drop).context("cannot start a thread")
    }
}

impl Responder {
    fn respond(&self, query: &[u8], transport: Transport) -> Option<Response> {
        // Not the plain count: a client that alternates A and AAAA queries would always get the same order of two.
        let turn = self.queries.get().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        self.sources.zone().respond(query, transport, turn as usize)
    }

    async fn serve_udp(self, socket: Arc<UdpSocket>) {
        let (waiting, mut buffer) = (Arc::new(Semaphore::new(WAITING_MAX)), [0; QUERY_BYTES_MAX]);
        loop {
            let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            self.queries.inc();
            let query = &buffer[..length];
            let Some(response) = self.respond(query, Transport::Udp) else { continue };
            let room = response.is_miss.then(|| Arc::clone(&waiting).try_acquire_owned());
            let Some(Ok(room)) = room else {
                socket.send_to(&response.bytes, client).await.ok(); // the client asks again
                continue;
            };
            let (responder, socket, query) = (self.clone(), Arc::clone(&socket), query.to_vec());
            tokio::spawn(async move {
                responder.sources.refresh().await;
                let response = responder.respond(&query, Transport::Udp).unwrap_or(response);
                socket.send_to(&response.bytes, client).await.ok();
                drop(room);
            });
        }
    }

    async fn serve_tcp(self, listener: TcpListener) {
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok((mut client, _)) = listener.accept().await else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            let Ok(room) = Arc::clone(&connections).try_acquire_owned() else { continue };
            let responder = self.clone();
            tokio::spawn(async move {
                while let Ok(Ok(())) =
                    timeout(EXCHANGE_WITHIN, responder.exchange(&mut client)).await
                {
                }
                drop(room);
            });
        }
    }

    /// Answers one query of a connection. Each message follows its length.
    async fn exchange(&self, client: &mut TcpStream) -> io::Result<()> {
        let length = usize::from(client.read_u16().await?);
        if length > QUERY_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut query = vec![0; length];
        client.read_exact(&mut query).await?;
        self.queries.inc();
        let mut response =
            self.respond(&query, Transport::Tcp).ok_or(io::ErrorKind::InvalidData)?;
        if response.is_miss {
            self.sources.refresh().await;
            response = self.respond(&query, Transport::Tcp).unwrap_or(response);
        }
        let length = u16::try_from(response.bytes.len()).map_err(io::Error::other)?;
        client.write_all(&[&length.to_be_bytes(), &response.bytes[..]].concat()).await
    }
}
