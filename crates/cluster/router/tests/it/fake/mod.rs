//! Servers and clients that speak as much of the protocol as a router sees. Blocking, a thread a connection.

#![allow(dead_code, reason = "each suite uses a part of it")]

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pgwire::messages::fatal;
use registry::{Endpoints, ServerAt};
use router::{Router, RouterConfig, RouterOptions, Wish};

/// Longest wait for anything.
pub const PATIENCE: Duration = Duration::from_secs(120);
const TLS: u32 = 80_877_103;
const CANCEL: u32 = 80_877_102;

/// A server: answers start-up packets with its number as the session's process, then echoes.
pub struct Server {
    pub number: u32,
    pub address: SocketAddr,
    /// It says that it is starting up.
    pub starting: AtomicBool,
    /// It says yes to TLS, also to direct TLS, and echoes what follows.
    pub tls: AtomicBool,
    /// Cancel requests: process and secret.
    pub cancelled: Mutex<Vec<(u32, u32)>>,
    sessions: Mutex<Vec<TcpStream>>,
}

pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).expect("short");
    [&[kind][..], &length.to_be_bytes(), body].concat()
}

/// A packet before the session.
pub fn packet(code: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 8).expect("short");
    [&length.to_be_bytes()[..], &code.to_be_bytes(), body].concat()
}

impl Server {
    pub fn start(number: u32) -> Arc<Server> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let server = Arc::new(Server {
            number,
            address: listener.local_addr().expect("bound"),
            starting: AtomicBool::new(false),
            tls: AtomicBool::new(false),
            cancelled: Mutex::default(),
            sessions: Mutex::default(),
        });
        let shared = Arc::clone(&server);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = Arc::clone(&shared);
                std::thread::spawn(move || server.serve(stream));
            }
        });
        server
    }

    /// What the control plane would say of it.
    pub fn at(&self) -> ServerAt {
        let (name, address) = (format!("s{}", self.number), self.address.to_string());
        ServerAt { name, address, ready: true, lag_ms: Some(0) }
    }

    /// Ends all sessions, after these bytes.
    pub fn end_sessions(&self, last: &[u8]) {
        for mut stream in self.sessions.lock().expect("whole").drain(..) {
            stream.write_all(last).expect("sent");
            stream.shutdown(std::net::Shutdown::Both).expect("open");
        }
    }

    /// Ends when the client does, in whatever way.
    fn serve(&self, mut stream: TcpStream) -> Option<()> {
        loop {
            let mut head = [0; 8];
            stream.read_exact(&mut head).ok()?;
            if pgwire::startup::is_direct_tls(&head) {
                self.tls.load(Ordering::SeqCst).then_some(())?;
                stream.write_all(&head).ok()?;
                break;
            }
            let number = |at| u32::from_be_bytes(*head[at..].first_chunk().expect("four bytes"));
            let mut body = vec![0; number(0) as usize - 8];
            stream.read_exact(&mut body).ok()?;
            match number(4) {
                TLS if self.tls.load(Ordering::SeqCst) => {
                    stream.write_all(b"S").ok()?;
                    break;
                }
                TLS => stream.write_all(b"N").ok()?,
                CANCEL => {
                    let number =
                        |at: usize| u32::from_be_bytes(*body[at..].first_chunk().expect("key"));
                    self.cancelled.lock().expect("whole").push((number(0), number(4)));
                    return None;
                }
                _ if self.starting.load(Ordering::SeqCst) => {
                    stream
                        .write_all(&fatal("57P03", "the database system is starting up", ""))
                        .ok()?;
                    return None;
                }
                _ => {
                    let key = [self.number.to_be_bytes(), 77_u32.to_be_bytes()].concat();
                    let greeting =
                        [message(b'R', &[0; 4]), message(b'K', &key), message(b'Z', b"I")];
                    stream.write_all(&greeting.concat()).ok()?;
                    break;
                }
            }
        }
        self.sessions.lock().expect("whole").push(stream.try_clone().ok()?);
        let mut buffer = vec![0; 8192];
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            stream.write_all(&buffer[..count]).ok()?;
        }
        None
    }
}

/// A client's connection.
pub struct Client(pub TcpStream);

impl Client {
    pub fn connect(to: SocketAddr) -> Client {
        let stream = TcpStream::connect(to).expect("the router listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a time-out");
        Client(stream)
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("sent");
    }

    pub fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).expect("answered");
        bytes
    }

    /// The next message: its type and body.
    pub fn message(&mut self) -> (u8, Vec<u8>) {
        let head = self.read(5);
        let length = u32::from_be_bytes(*head[1..].first_chunk().expect("four bytes")) as usize;
        (head[0], self.read(length - 4))
    }

    /// Begins a session; the server's number.
    pub fn begin(&mut self) -> u32 {
        self.send(&packet(3 << 16, b"user\0me\0\0"));
        let (kind, body) = self.message();
        assert_eq!(kind, b'R', "{}", String::from_utf8_lossy(&body));
        let (_, key) = self.message();
        assert_eq!(self.message().0, b'Z');
        u32::from_be_bytes(*key.first_chunk().expect("a key"))
    }

    /// Reads an error that must be the last thing said, with this code.
    pub fn last_error(&mut self, sqlstate: &str) -> String {
        let (kind, body) = self.message();
        let text = String::from_utf8_lossy(&body).replace('\0', " ");
        assert!(kind == b'E' && text.contains(&format!("C{sqlstate} ")), "{kind} {text}");
        self.end();
        text
    }

    /// Nothing more is said.
    pub fn end(&mut self) {
        let mut rest = Vec::new();
        match self.0.read_to_end(&mut rest) {
            Ok(_) => assert!(rest.is_empty(), "{rest:?}"),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}"),
        }
    }

    pub fn echoes(&mut self) {
        let said = message(b'Q', b"hello\0");
        self.send(&said);
        assert_eq!(self.read(said.len()), said);
    }
}

/// A router with a writer and a reader endpoint, and one for the server of number 3.
pub fn router(hold_for: Duration, hold_max: usize) -> Router {
    router_with(hold_for, hold_max, &RouterOptions::default())
}

pub fn router_with(hold_for: Duration, hold_max: usize, options: &RouterOptions) -> Router {
    let readers = Wish::Readers { lag_max: Duration::from_secs(1), or_writer: true };
    let listen = || "127.0.0.1:0".to_owned();
    let config = RouterConfig {
        control: String::new(),
        volume: String::new(),
        http: String::new(),
        endpoints: vec![
            (listen(), Wish::Writer),
            (listen(), readers),
            (listen(), Wish::Named(vec!["s3".to_owned()])),
        ],
        hold_for,
        hold_max,
    };
    Router::start_with(&config, options, &telemetry::Metrics::new("router", "test"))
        .expect("it listens")
}

pub fn servers(epoch: u64, writer: Option<ServerAt>, replicas: &[&Server]) -> Endpoints {
    let replicas = replicas.iter().map(|server| server.at()).collect();
    Endpoints { number: 0, epoch, settled: true, writer, replicas }
}
