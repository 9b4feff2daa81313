//! Serves the zone over UDP and TCP, on one thread. Connections follow RFC 7766 (rule Z261).

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use prometheus_client::metrics::counter::Counter;
use registry::Client;
use telemetry::Metrics;
use telemetry::jobs::DNS;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::sources::{Config, Sources};
use crate::zone::{Response, Transport};

const DATAGRAM_BYTES_MAX: usize = 4096;
/// A further one takes the place of the one that has been idle longest.
const CONNECTIONS_MAX: usize = 256;
/// Queries of one connection that wait for the control plane; further ones are not read meanwhile.
const PIPELINED_MAX: usize = 16;
/// For a connection's next query to arrive in full, and for a response to be taken.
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

/// The sending side of a connection; `None` after a response that was not sent in full.
type Outbox = tokio::sync::Mutex<Option<OwnedWriteHalf>>;

/// A client's connection.
struct Connection {
    task: JoinHandle<Option<()>>,
    /// When it was accepted, or its last query arrived.
    used: Arc<Mutex<Instant>>,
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
        let udp = Arc::new(udp);
        let serve = move || {
            DNS.repeat(|| {
                let both =
                    async { tokio::join!(responder.serve_udp(&udp), responder.serve_tcp(&tcp)) };
                runtime.block_on(both);
            });
        };
        DNS.spawn("dns", serve).context("cannot start a thread")
    }
}

impl Responder {
    /// A query that causes a panic gets no response, and delays no other.
    fn respond(&self, query: &[u8], transport: Transport) -> Option<Response> {
        // Not the plain count: a client that alternates A and AAAA queries would always get the same order of two.
        let turn = self.queries.get().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        let respond = || {
            telemetry::panic_point("dns-query");
            self.sources.zone().respond(query, transport, turn as usize)
        };
        DNS.contain(respond).ok().flatten()
    }

    async fn serve_udp(&self, socket: &Arc<UdpSocket>) {
        let (waiting, mut buffer) =
            (Arc::new(Semaphore::new(WAITING_MAX)), [0; DATAGRAM_BYTES_MAX]);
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
            let (responder, socket, query) = (self.clone(), Arc::clone(socket), query.to_vec());
            tokio::spawn(async move {
                responder.sources.refresh().await;
                let response = responder.respond(&query, Transport::Udp).unwrap_or(response);
                socket.send_to(&response.bytes, client).await.ok();
                drop(room);
            });
        }
    }

    async fn serve_tcp(&self, listener: &TcpListener) {
        let mut connections: Vec<Connection> = Vec::new();
        loop {
            let Ok((client, _)) = listener.accept().await else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            connections.retain(|connection| !connection.task.is_finished());
            if connections.len() >= CONNECTIONS_MAX {
                let idlest =
                    (0..connections.len()).min_by_key(|at| *env::lock(&connections[*at].used));
                if let Some(at) = idlest {
                    connections.swap_remove(at).task.abort();
                }
            }
            let used = Arc::new(Mutex::new(Instant::now()));
            let task = tokio::spawn(self.clone().serve_connection(client, Arc::clone(&used)));
            connections.push(Connection { task, used });
            // A query that came with the connection is read before further ones can displace it.
            tokio::task::yield_now().await;
        }
    }

    /// A query that waits for the control plane holds up no later one.
    async fn serve_connection(self, client: TcpStream, used: Arc<Mutex<Instant>>) -> Option<()> {
        client.set_nodelay(true).ok()?;
        let (mut reader, writer) = client.into_split();
        let (outbox, mut waiting) = (Arc::new(Outbox::new(Some(writer))), JoinSet::new());
        while let Ok(Ok(query)) = timeout(EXCHANGE_WITHIN, receive(&mut reader)).await {
            *env::lock(&used) = Instant::now();
            self.queries.inc();
            let Some(response) = self.respond(&query, Transport::Tcp) else { break };
            if !response.is_miss {
                send(&outbox, &response).await?;
                continue;
            }
            if waiting.len() >= PIPELINED_MAX {
                waiting.join_next().await?.ok()??;
            }
            let (responder, outbox) = (self.clone(), Arc::clone(&outbox));
            waiting.spawn(async move {
                responder.sources.refresh().await;
                let response = responder.respond(&query, Transport::Tcp).unwrap_or(response);
                send(&outbox, &response).await
            });
        }
        // A client may close its side after its last query.
        while waiting.join_next().await.is_some() {}
        Some(())
    }
}

/// Each message on a connection follows its length.
async fn receive(reader: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    let mut query = vec![0; usize::from(reader.read_u16().await?)];
    reader.read_exact(&mut query).await?;
    Ok(query)
}

async fn send(outbox: &Outbox, response: &Response) -> Option<()> {
    let length = u16::try_from(response.bytes.len()).ok()?;
    let message = [&length.to_be_bytes(), &response.bytes[..]].concat();
    let mut outbox = outbox.lock().await;
    let mut writer = outbox.take()?;
    timeout(EXCHANGE_WITHIN, writer.write_all(&message)).await.ok()?.ok()?;
    *outbox = Some(writer);
    Some(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, TcpStream};

    use domain::base::iana::Rtype;

    use super::*;
    use crate::probe::query;

    fn message(id: u8, name: &str, padding: usize) -> anyhow::Result<Vec<u8>> {
        let mut query = [query(name, Rtype::SOA)?, vec![0; padding]].concat();
        query[1] = id;
        Ok([&u16::try_from(query.len())?.to_be_bytes(), &query[..]].concat())
    }

    fn next_id(client: &mut TcpStream) -> io::Result<u8> {
        let mut length = [0; 2];
        client.read_exact(&mut length)?;
        let mut response = vec![0; usize::from(u16::from_be_bytes(length))];
        client.read_exact(&mut response).map(|()| response[1])
    }

    #[test]
    fn queries_are_pipelined_and_the_idlest_connection_makes_way() -> anyhow::Result<()> {
        // A control plane that never answers, so that an unknown name waits.
        let control = std::net::TcpListener::bind("127.0.0.1:0")?;
        let server = Server::bind("127.0.0.1:0".parse()?)?;
        let address = server.tcp.local_addr()?;
        let domain = "db.test".parse().map_err(anyhow::Error::msg)?;
        let config = Config::new(domain, Vec::new(), 0, "/nonexistent".into());
        let client = Client::new(&control.local_addr()?.to_string());
        server.start(config, client, &Metrics::new("dns", "dns"))?;

        let mut client = TcpStream::connect(address)?;
        client
            .write_all(&[message(1, "unknown.db.test", 0)?, message(2, "db.test", 0)?].concat())?;
        client.write_all(&message(3, "db.test", 5000)?)?;
        client.shutdown(Shutdown::Write)?;
        let mut ids = [next_id(&mut client)?, next_id(&mut client)?, next_id(&mut client)?];
        assert_eq!(ids[0], 2);
        ids.sort_unstable();
        assert_eq!(ids, [1, 2, 3]);

        let mut clients = Vec::new();
        for _ in 0..=CONNECTIONS_MAX {
            let mut client = TcpStream::connect(address)?;
            client.write_all(&message(4, "db.test", 0)?)?;
            assert_eq!(next_id(&mut client)?, 4);
            clients.push(client);
        }
        assert_eq!(clients[0].read(&mut [0])?, 0);
        Ok(())
    }
}
