//! A buffered socket with optional TLS. Only [`poll`] and the functions that take a [`Patience`] block.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use pgwire::frames::{BadLength, Frames};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown, recv, send, shutdown};

/// How long a client has to read the end of its session.
pub(super) const LAST_BYTES_WITHIN: Duration = Duration::from_secs(10);
/// A stream with more unsent bytes than this stops the reading of those that feed it.
const BACKLOG_BYTES_MAX: usize = 256 << 10;
const READ_BYTES: usize = 32 << 10;
/// Longest message of a server's during a login: a report of a setting.
const SERVER_LOGIN_BYTES_MAX: usize = 2 << 20;
/// Longest message of a client's during a login.
pub(super) const LOGIN_BYTES_MAX: usize = 64 << 10;
/// How often a wait checks whether it is still wanted.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// When a wait ends without success.
#[derive(Clone, Copy)]
pub(super) struct Patience<'a> {
    pub until: Instant,
    pub gives_up: &'a dyn Fn() -> bool,
}

impl Patience<'static> {
    pub fn of(duration: Duration) -> Patience<'static> {
        Patience { until: Instant::now() + duration, gives_up: &|| false }
    }
}

impl Patience<'_> {
    /// How long to wait before asking again.
    pub fn slice(&self) -> io::Result<Duration> {
        match self.until.saturating_duration_since(Instant::now()) {
            left if left.is_zero() || (self.gives_up)() => Err(ErrorKind::TimedOut.into()),
            left => Ok(left.min(CHECK_EVERY)),
        }
    }
}

pub(super) struct Stream {
    socket: OwnedFd,
    pub tls: Option<rustls::Connection>,
    /// The alert with which the peer has ended TLS.
    pub alert: Option<rustls::AlertDescription>,
    /// Decrypted bytes.
    pub input: Frames,
    /// Encrypted bytes that the socket has not taken yet.
    unsent: Frames,
    /// Nothing more will arrive.
    pub is_ended: bool,
    /// Nothing more can be sent.
    pub is_broken: bool,
}

impl Stream {
    pub fn new(socket: OwnedFd) -> Stream {
        let (input, unsent) = Default::default();
        Stream { socket, tls: None, alert: None, input, unsent, is_ended: false, is_broken: false }
    }

    /// Encrypts everything from here on.
    pub fn start_tls(&mut self, connection: impl Into<rustls::Connection>) -> io::Result<()> {
        if !self.input.unread().is_empty() {
            return Err(io::Error::other("received unencrypted data before the TLS handshake"));
        }
        let mut connection = connection.into();
        connection.set_buffer_limit(None);
        self.tls = Some(connection);
        self.send(&[]);
        Ok(())
    }

    /// Encrypts a connection whose client has begun the handshake already: what is unread is its start.
    pub fn continue_tls(&mut self, connection: rustls::ServerConnection) -> io::Result<()> {
        let begun = self.input.take(usize::MAX).to_vec();
        self.start_tls(connection)?;
        let decrypted = self.decrypt(&begun);
        self.send(&[]); // the handshake's next messages, or an alert
        decrypted
    }

    /// Sends what the socket takes now, and keeps the rest.
    pub fn send(&mut self, bytes: &[u8]) {
        match &mut self.tls {
            None => self.unsent.push(bytes),
            Some(tls) => {
                let mut records = Vec::new();
                self.is_broken |= tls.writer().write_all(bytes).is_err();
                while tls.wants_write() && tls.write_tls(&mut records).is_ok() {}
                self.unsent.push(&records);
            }
        }
        self.flush();
    }

    /// The same, and empties the buffer for its next use.
    pub fn drain(&mut self, bytes: &mut Vec<u8>) {
        if !bytes.is_empty() {
            self.send(bytes);
            bytes.clear();
            bytes.shrink_to(READ_BYTES);
        }
    }

    fn flush(&mut self) {
        while !self.unsent.unread().is_empty() {
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            let count = match send(&self.socket, self.unsent.unread(), flags) {
                Ok(count) => count,
                Err(Errno::INTR) => 0,
                Err(Errno::AGAIN) => return,
                Err(_) => {
                    self.is_broken = true;
                    usize::MAX
                }
            };
            self.unsent.take(count);
        }
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.unread().is_empty()
    }

    pub fn is_congested(&self) -> bool {
        self.unsent.unread().len() > BACKLOG_BYTES_MAX
    }

    fn fill(&mut self) {
        let mut buffer = [std::mem::MaybeUninit::<u8>::uninit(); READ_BYTES];
        match recv(&self.socket, &mut buffer, RecvFlags::DONTWAIT) {
            Err(Errno::INTR | Errno::AGAIN) => {}
            Ok((_, 0)) | Err(_) => self.is_ended = true,
            Ok(((bytes, _), _)) if self.tls.is_none() => self.input.push(bytes),
            Ok(((bytes, _), _)) => {
                if let Err(error) = self.decrypt(bytes) {
                    tracing::debug!(%error, "TLS failed");
                    self.is_ended = true;
                }
                self.send(&[]); // the handshake's next messages, or an alert
            }
        }
    }

    fn decrypt(&mut self, mut records: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        while !records.is_empty() && !self.is_ended {
            tls.read_tls(&mut records)?;
            let state = tls.process_new_packets();
            if let Err(rustls::Error::AlertReceived(alert)) = &state {
                self.alert = Some(*alert);
            }
            let state = state.map_err(io::Error::other)?;
            let mut plain = vec![0; state.plaintext_bytes_to_read()];
            tls.reader().read_exact(&mut plain)?;
            self.input.push(&plain);
            self.is_ended = state.peer_has_closed();
        }
        Ok(())
    }

    /// Waits until `take` finds what it needs.
    pub fn until<T>(
        &mut self,
        patience: Patience<'_>,
        mut take: impl FnMut(&mut Stream) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        loop {
            if let Some(found) = take(self)? {
                return Ok(found);
            }
            if self.is_ended {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed"));
            }
            poll(&mut [(&mut *self, true)], Some(patience.slice()?))?;
        }
    }

    /// A server's next message of a login, if it has arrived.
    pub fn login_message(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.message(SERVER_LOGIN_BYTES_MAX)
    }

    pub fn message(&mut self, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
        Ok(self.input.message(bytes_max).map_err(invalid)?.map(<[u8]>::to_vec))
    }

    /// Sends what is left, for a limited time, and ends the connection even if others have the socket too.
    pub fn close(mut self, within: Duration) {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
        }
        self.send(&[]);
        let patience = Patience::of(within);
        while !self.unsent.unread().is_empty()
            && patience
                .slice()
                .and_then(|slice| poll(&mut [(&mut self, false)], Some(slice)))
                .is_ok()
        {
            // A client that is blocked in sending reads nothing.
            self.fill();
            self.input.take(usize::MAX);
        }
        shutdown(&self.socket, Shutdown::Write).ok(); // the peer may be gone
    }
}

pub(super) fn invalid(BadLength(length): BadLength) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("invalid message length {length}"))
}

/// Waits for any of the streams, then sends and receives what it can. A stream is read if its flag is set, or
/// its peer is gone.
pub(super) fn poll<const N: usize>(
    streams: &mut [(&mut Stream, bool); N],
    timeout: Option<Duration>,
) -> io::Result<()> {
    let is_watched = |stream: &Stream| !stream.is_ended || stream.has_unsent();
    // The order does not matter to callers, and this way the watched ones are a prefix.
    streams.sort_unstable_by_key(|(stream, _)| !is_watched(stream));
    let count = streams.iter().filter(|(stream, _)| is_watched(stream)).count();
    let mut watched = streams.each_ref().map(|(stream, reads)| {
        let mut wanted = PollFlags::empty();
        wanted.set(PollFlags::IN, *reads && !stream.is_ended);
        wanted.set(PollFlags::OUT, stream.has_unsent());
        PollFd::new(&stream.socket, wanted)
    });
    let timeout = timeout.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
    match rustix::event::poll(&mut watched[..count], timeout.as_ref()) {
        Ok(_) | Err(Errno::INTR) => {}
        Err(errno) => return Err(errno.into()),
    }
    let ready = watched.map(|socket| socket.revents());
    for ((stream, _), ready) in streams.iter_mut().zip(ready) {
        if !ready.is_empty() {
            stream.flush();
        }
        if !stream.is_ended && !(ready - PollFlags::OUT).is_empty() {
            stream.fill();
        }
    }
    Ok(())
}

/// Passes bytes both ways until either side has ended.
pub(super) fn join(client: &mut Stream, server: &mut Stream) -> io::Result<()> {
    loop {
        server.send(client.input.take(usize::MAX));
        client.send(server.input.take(usize::MAX));
        if client.is_ended || server.is_ended {
            return Ok(());
        }
        let (reads_client, reads_server) = (!server.is_congested(), !client.is_congested());
        poll(&mut [(&mut *client, reads_client), (&mut *server, reads_server)], None)?;
    }
}
