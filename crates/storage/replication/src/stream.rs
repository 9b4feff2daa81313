//! A connection between regions: checksummed messages in one zstd stream each way, over the cluster's mutual TLS.
//!
//! The compressor keeps its window from message to message, so a few small records compress like a long log.

use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use prometheus_client::metrics::counter::Counter;
use tls::{Channel, Expect, Role, audit};

use crate::message::Message;

/// Both sides speak several times a second, so a connection that is silent for this long is broken.
const SILENT_MAX: Duration = Duration::from_secs(8);
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
const LEVEL: i32 = 3;
/// The longest message from a source: a record with a full batch in several groups.
const FROM_SOURCE_MAX: u32 = 1 << 30;
const FROM_FOLLOWER_MAX: u32 = 4 << 10;

/// One direction of a connection, which counts its bytes.
struct Half(Arc<Channel>, Counter);

impl Read for Half {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        (&*self.0).read(into).inspect(|count| _ = self.1.inc_by(*count as u64))
    }
}

impl Write for Half {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self.0).write(bytes).inspect(|count| _ = self.1.inc_by(*count as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Bytes between regions, after compression.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    pub sent: Counter,
    pub received: Counter,
}

/// The sending half. Dropping it ends the connection.
pub(crate) struct Sender(zstd::Encoder<'static, Half>);

/// The receiving half.
pub(crate) struct Receiver {
    decoder: zstd::Decoder<'static, BufReader<Half>>,
    bytes_max: u32,
}

/// Connects to a source, which must be a storage node.
pub(crate) fn connect(address: &str, traffic: &Traffic) -> anyhow::Result<(Sender, Receiver)> {
    let socket = TcpStream::connect_timeout(&link::resolve(address)?, CONNECT_WITHIN)?;
    configure(&socket)?;
    let channel = Channel::connect(socket, tls::installed(), Expect::Role(Role::Node));
    let channel = channel.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => anyhow::anyhow!("the TLS handshake timed out"),
        _ => error.into(),
    })?;
    split(channel, FROM_SOURCE_MAX, traffic)
}

/// Accepts a follower, which must be a storage node.
pub(crate) fn accept(socket: TcpStream, traffic: &Traffic) -> anyhow::Result<(Sender, Receiver)> {
    let from = socket.peer_addr()?.to_string();
    configure(&socket)?;
    let channel = Channel::accept(socket, tls::installed()).inspect_err(|error| {
        if error.kind() == io::ErrorKind::PermissionDenied {
            audit::refused(None, &from, "follow a volume", &error.to_string());
        }
    })?;
    if let Some(who) = channel.identity().filter(|who| who.role() != Role::Node) {
        let why = format!("{who} is not a storage node");
        audit::refused(Some(&who), &from, "follow a volume", &why);
        anyhow::bail!(why);
    }
    split(channel, FROM_FOLLOWER_MAX, traffic)
}

fn configure(socket: &TcpStream) -> io::Result<()> {
    link::configure(socket)?;
    socket.set_write_timeout(Some(SILENT_MAX))
}

fn split(
    channel: Channel,
    bytes_max: u32,
    traffic: &Traffic,
) -> anyhow::Result<(Sender, Receiver)> {
    channel.clear_deadline()?;
    channel.socket().set_read_timeout(Some(SILENT_MAX))?;
    let channel = Arc::new(channel);
    let encoder = zstd::Encoder::new(Half(Arc::clone(&channel), traffic.sent.clone()), LEVEL)?;
    let decoder = zstd::Decoder::new(Half(channel, traffic.received.clone()))?;
    Ok((Sender(encoder), Receiver { decoder, bytes_max }))
}

/// Appends an encoded message with its length and checksum.
fn write_frame(out: &mut impl Write, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&crc32c::crc32c(message).to_le_bytes())?;
    out.write_all(message)
}

impl Sender {
    /// Queues an encoded message until the next [`Sender::flush`].
    pub fn queue(&mut self, message: &[u8]) -> io::Result<()> {
        write_frame(&mut self.0, message)
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }

    pub fn send(&mut self, message: &Message) -> io::Result<()> {
        self.queue(&message.encode()).and_then(|()| self.flush())
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.0.get_ref().0.socket().shutdown(Shutdown::Both).ok(); // it may be closed already
    }
}

impl Receiver {
    /// The next message, and its length.
    pub fn receive(&mut self) -> anyhow::Result<(Message, usize)> {
        let mut head = [0; 8];
        self.decoder.read_exact(&mut head).map_err(explain)?;
        let [length, checksum] = [0, 4]
            .map(|at| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]));
        ensure!(length <= self.bytes_max, "a message of {length} bytes is too long");
        let mut message = Vec::new();
        (&mut self.decoder).take(length.into()).read_to_end(&mut message).map_err(explain)?;
        ensure!(crc32c::crc32c(&message) == checksum, "a message is incomplete or corrupt");
        let length = message.len();
        Ok((Message::decode(message.into()).context("cannot read a message")?, length))
    }
}

fn explain(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            anyhow::anyhow!("nothing arrived for {} s", SILENT_MAX.as_secs())
        }
        io::ErrorKind::UnexpectedEof => anyhow::anyhow!("the connection was closed"),
        _ => error.into(),
    }
}
