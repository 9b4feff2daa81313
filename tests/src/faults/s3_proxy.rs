//! A proxy in front of an S3 server on loopback that behaves like a distant bucket: it delays requests, lets some hang,
//! answers 503 and goes away. All of that can be switched while it runs. It counts requests as S3 bills them.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

const SLOW_DOWN: Fate = Fate::Refuse(503, "SlowDown", "Please reduce your request rate.");
const NO_CHECKSUM: Fate = Fate::Refuse(
    400,
    "InvalidRequest",
    "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters",
);

/// What the proxy does to requests. The default is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Added to every request.
    pub latency: Duration,
    /// One request in this many is never answered. Every other one of those takes effect all the same.
    pub hang_one_in: Option<u64>,
    /// Recurring periods in which every request gets 503.
    pub bursts: Option<Bursts>,
    /// No request gets through.
    pub outage: Option<Outage>,
    /// A PUT without a checksum is refused, as Amazon S3 does under Object Lock. MinIO does not.
    pub requires_checksum: bool,
}

/// See [`Faults::bursts`].
#[derive(Clone, Copy, Debug)]
pub struct Bursts {
    /// From the start of one to the start of the next.
    pub every: Duration,
    /// How long each lasts.
    pub length: Duration,
}

/// How a bucket is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Requests get 503.
    Unavailable,
    /// Connections are closed without an answer.
    Closed,
    /// Requests are never answered.
    Silent,
}

/// Requests that have arrived, whatever became of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// PUT and POST.
    pub put: u64,
    /// GET and HEAD, except listings.
    pub get: u64,
    /// Pages of listings.
    pub list: u64,
    /// DELETE, and requests that delete several objects.
    pub delete: u64,
    /// Those of all kinds that were never answered.
    pub hung: u64,
    /// Those of all kinds that the proxy refused, or whose connection it closed.
    pub refused: u64,
    /// In requests' bodies.
    pub bytes_uploaded: u64,
    /// In answers' bodies.
    pub bytes_downloaded: u64,
}

/// See the module's description. It stops listening when dropped.
#[derive(Debug)]
pub struct S3Proxy {
    port: u16,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    server_port: u16,
    started: Instant,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    faults: Faults,
    puts_to_hang: u64,
    /// The process whose connections are closed.
    cut_off: Option<u32>,
    counts: Counts,
    is_stopped: bool,
}

enum Fate {
    Forward,
    Hang {
        takes_effect: bool,
    },
    /// With this status, code and message.
    Refuse(u16, &'static str, &'static str),
    Close,
}

/// A request or an answer, as it came.
struct Message {
    head: String,
    body: Vec<u8>,
}

impl Faults {
    /// A bad day that a backup must not notice: 20 ms, one hung request in 200, and 503 for one second in fifteen.
    pub const ORDINARY: Faults = Faults {
        latency: Duration::from_millis(20),
        hang_one_in: Some(200),
        bursts: Some(Bursts { every: Duration::from_secs(15), length: Duration::from_secs(1) }),
        outage: None,
        requires_checksum: false,
    };
}

impl Counts {
    /// Of all kinds.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.put + self.get + self.list + self.delete
    }
}

impl S3Proxy {
    /// Listens on a free port, and forwards to a port of this machine that speaks plain HTTP.
    ///
    /// # Errors
    /// When there is no free port.
    pub fn start(server_port: u16) -> Result<S3Proxy> {
        S3Proxy::listen(server_port, None)
    }

    /// The same for clients that speak TLS. The certificate and its key are in PEM.
    ///
    /// # Errors
    /// Also when those are malformed.
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but builds without CMake"
    )]
    pub fn start_tls(server_port: u16, certificate: &str, key: &str) -> Result<S3Proxy> {
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes())?];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        S3Proxy::listen(server_port, Some(Arc::new(config)))
    }

    fn listen(server_port: u16, tls: Option<Arc<ServerConfig>>) -> Result<S3Proxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let shared =
            Arc::new(Shared { server_port, started: Instant::now(), state: Mutex::default() });
        let proxy = S3Proxy { port: listener.local_addr()?.port(), shared: Arc::clone(&shared) };
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !shared.state().is_stopped) {
                let (shared, tls) = (Arc::clone(&shared), tls.clone());
                // After an error the client sees its connection close, as it would without a proxy.
                std::thread::spawn(move || -> Result<()> {
                    client.set_nodelay(true)?;
                    let port = client.peer_addr()?.port();
                    let Some(tls) = tls else { return Ok(shared.serve(port, client)?) };
                    Ok(shared.serve(port, StreamOwned::new(ServerConnection::new(tls)?, client))?)
                });
            }
        });
        Ok(proxy)
    }

    /// Where it listens on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Replaces all faults, for the requests that arrive from now on.
    pub fn set_faults(&self, faults: Faults) {
        self.shared.state().faults = faults;
    }

    /// From now on, closes the connections of this process of the test, and of no other.
    pub fn cut_off(&self, process: Option<u32>) {
        self.shared.state().cut_off = process;
    }

    /// Begins or ends an outage, and keeps the other faults.
    pub fn set_outage(&self, outage: Option<Outage>) {
        self.shared.state().faults.outage = outage;
    }

    /// The next `count` PUT requests are never answered.
    pub fn hang_next_puts(&self, count: u64) {
        self.shared.state().puts_to_hang = count;
    }

    /// Since it started, or since [`S3Proxy::take_counts`].
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.shared.state().counts
    }

    /// Returns the counts, and starts again from zero.
    pub fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.shared.state().counts)
    }
}

impl Drop for S3Proxy {
    fn drop(&mut self) {
        self.shared.state().is_stopped = true;
        // Wakes the thread that accepts.
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    fn serve(&self, port: u16, client: impl Read + Write) -> io::Result<()> {
        let (mut client, mut server) = (BufReader::new(client), None);
        loop {
            let mut request = Message::read_head(&mut client)?;
            if request.header("expect").is_some() {
                client.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
            }
            request.read_body(&mut client)?;
            let cut_off = self.state().cut_off;
            if cut_off.is_some_and(|process| has_port(process, port)) {
                return Ok(());
            }
            let (fate, latency) = self.admit(&request);
            std::thread::sleep(latency);
            let answer = match fate {
                Fate::Forward => self.forward(&request, &mut server)?,
                Fate::Refuse(status, code, text) => request.refusal(status, code, text),
                Fate::Close => return Ok(()),
                Fate::Hang { takes_effect } => {
                    if takes_effect {
                        self.forward(&request, &mut server)?;
                    }
                    return io::copy(&mut client, &mut io::sink()).map(drop);
                }
            };
            self.state().counts.bytes_downloaded += answer.body.len() as u64;
            answer.write(client.get_mut())?;
            if answer.header("connection") == Some("close") {
                return Ok(());
            }
        }
    }

    /// Counts a request, and decides what happens to it after which delay.
    fn admit(&self, request: &Message) -> (Fate, Duration) {
        let mut state = self.state();
        let State { faults, puts_to_hang, counts, .. } = &mut *state;
        let (method, target) = (request.word(0), request.word(1));
        let query = target.split_once('?').map_or("", |(_, query)| query);
        let has = |name| query.split('&').any(|pair| pair.split('=').next() == Some(name));
        match method {
            "DELETE" => counts.delete += 1,
            "POST" if has("delete") => counts.delete += 1,
            "PUT" | "POST" => counts.put += 1,
            _ if has("list-type") || has("prefix") || has("versions") => counts.list += 1,
            _ => counts.get += 1,
        }
        counts.bytes_uploaded += request.body.len() as u64;

        let is_in_burst = faults.bursts.is_some_and(|Bursts { every, length }| {
            (self.started.elapsed() + length).as_millis() % every.as_millis() < length.as_millis()
        });
        let has_checksum = ["content-md5:", "x-amz-checksum-"]
            .iter()
            .any(|name| request.head.to_lowercase().contains(&format!("\n{name}")));
        let hang = Fate::Hang { takes_effect: counts.hung % 2 == 1 };
        let fate = match faults.outage {
            Some(Outage::Unavailable) => SLOW_DOWN,
            Some(Outage::Closed) => Fate::Close,
            Some(Outage::Silent) => Fate::Hang { takes_effect: false },
            None if method == "PUT" && *puts_to_hang > 0 => {
                *puts_to_hang -= 1;
                hang
            }
            None if faults.hang_one_in.is_some_and(|n| counts.total().is_multiple_of(n)) => hang,
            None if is_in_burst => SLOW_DOWN,
            None if method == "PUT" && faults.requires_checksum && !has_checksum => NO_CHECKSUM,
            None => Fate::Forward,
        };
        match fate {
            Fate::Forward => {}
            Fate::Hang { .. } => counts.hung += 1,
            Fate::Refuse(..) | Fate::Close => counts.refused += 1,
        }
        (fate, faults.latency)
    }

    fn forward(
        &self,
        request: &Message,
        server: &mut Option<BufReader<TcpStream>>,
    ) -> io::Result<Message> {
        // The server may have closed a connection that was idle.
        if let Some(Ok(answer)) = server.as_mut().map(|server| request.exchange(server)) {
            return Ok(answer);
        }
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.server_port))?;
        stream.set_nodelay(true)?;
        request.exchange(server.insert(BufReader::new(stream)))
    }
}

/// Whether the process has a TCP socket with this local port.
fn has_port(process: u32, port: u16) -> bool {
    let table = std::fs::read_to_string(format!("/proc/{process}/net/tcp")).unwrap_or_default();
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields.get(1).filter(|local| local.ends_with(&format!(":{port:04X}")))?;
        Some(std::path::PathBuf::from(format!("socket:[{}]", fields.get(9)?)))
    };
    let sockets: Vec<_> = table.lines().filter_map(socket).collect();
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| file.path().read_link().ok()).any(|target| sockets.contains(&target))
}

impl Message {
    /// An answer to this request.
    fn refusal(&self, status: u16, code: &str, text: &str) -> Message {
        let body = format!("<Error><Code>{code}</Code><Message>{text}</Message></Error>");
        let head = format!("HTTP/1.1 {status} {code}\r\nContent-Length: {}\r\n\r\n", body.len());
        Message { head, body: if self.word(0) == "HEAD" { Vec::new() } else { body.into() } }
    }

    fn read_head(from: &mut impl BufRead) -> io::Result<Message> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &read_line(from)?;
        }
        Ok(Message { head, body: Vec::new() })
    }

    fn read_body(&mut self, from: &mut impl BufRead) -> io::Result<()> {
        if self.header("transfer-encoding") != Some("chunked") {
            let length = self.header("content-length").unwrap_or("0");
            return self.read_bytes(from, length.parse().map_err(io::Error::other)?);
        }
        loop {
            let line = read_line(from)?;
            let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
            self.body.extend(line.as_bytes());
            self.read_bytes(from, length + "\r\n".len())?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    fn read_bytes(&mut self, from: &mut impl Read, count: usize) -> io::Result<()> {
        let mut bytes = vec![0; count];
        from.read_exact(&mut bytes)?;
        self.body.append(&mut bytes);
        Ok(())
    }

    fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(self.head.as_bytes())?;
        to.write_all(&self.body)?;
        to.flush()
    }

    /// Sends this request, and returns the final answer.
    fn exchange(&self, server: &mut BufReader<TcpStream>) -> io::Result<Message> {
        // A server that refuses a request may answer without reading its body.
        let sent = self.write(server.get_mut());
        loop {
            let mut answer = match Message::read_head(server) {
                Ok(answer) => answer,
                Err(error) => return sent.and(Err(error)),
            };
            if answer.word(1) != "100" {
                if self.word(0) != "HEAD" {
                    answer.read_body(server)?;
                }
                return Ok(answer);
            }
        }
    }

    /// Of the first line.
    fn word(&self, index: usize) -> &str {
        self.head.split(' ').nth(index).unwrap_or_default()
    }

    fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().skip(1).filter_map(|line| line.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }
}

fn read_line(from: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    match from.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line),
    }
}
