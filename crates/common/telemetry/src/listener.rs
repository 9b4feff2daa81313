//! Accepts HTTP connections: TLS or plaintext on one port, a bounded number, each with deadlines.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use tls::{Credentials, HANDSHAKE_WITHIN, Peer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Open connections of one server; more are closed at once.
const CONNECTIONS_MAX: usize = 4096;
/// Of those, handshakes in progress; more wait in the kernel's queue.
const HANDSHAKES_MAX: usize = 512;
/// A connection is closed when nothing could be sent on it for this long: it is idle, its request trickles in, or
/// its caller does not read.
const SILENT_MAX: Duration = Duration::from_secs(120);
/// Largest TCP segment between an installation's processes, in both directions. It fits the smallest MTU of IPv6, so
/// a failover's requests pass a link that loses large packets (rule T251).
const SEGMENT_BYTES_MAX: libc::c_int = 1200;

/// Who is at the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    pub address: SocketAddr,
    /// None in plaintext.
    pub peer: Option<Arc<Peer>>,
}

impl Connected<IncomingStream<'_, Acceptor>> for Remote {
    fn connect_info(stream: IncomingStream<'_, Acceptor>) -> Remote {
        stream.remote_addr().clone()
    }
}

/// How a server secures its connections.
#[derive(Clone)]
pub(crate) enum Security {
    /// Mutual TLS for callers that ask for it, if the process has credentials.
    Members(Option<Arc<Credentials>>),
    /// Only HTTPS, with the certificate in this directory; callers present none.
    Https(Arc<Path>),
}

/// A listener that yields connections whose handshake is complete.
pub(crate) struct Acceptor {
    socket: TcpListener,
    security: Security,
    slots: Arc<Semaphore>,
    handshakes: JoinSet<Option<(Stream, Remote)>>,
}

impl Acceptor {
    pub(crate) fn new(socket: TcpListener, security: Security) -> Acceptor {
        if matches!(security, Security::Members(_))
            && let Err(error) = limit_segments(&socket)
        {
            tracing::debug!(%error, "cannot limit the size of TCP segments");
        }
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Acceptor { socket, security, slots, handshakes: JoinSet::new() }
    }

    fn begin(&mut self, socket: TcpStream, address: SocketAddr) {
        let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else {
            let why = format!("too many connections (limit {CONNECTIONS_MAX})");
            return tls::audit::refused(None, &address.to_string(), "connect to HTTP", &why);
        };
        let handshake = timeout(HANDSHAKE_WITHIN, shake_hands(socket, self.security.clone()));
        self.handshakes.spawn(async move {
            let (io, peer) = match handshake.await.ok()? {
                Ok(open) => open,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    let (from, why) = (address.to_string(), error.to_string());
                    tls::audit::refused(None, &from, "connect to HTTP", &why);
                    return None;
                }
                Err(_) => return None,
            };
            let stream = Stream { io, deadline: Box::pin(sleep(SILENT_MAX)), _slot: slot };
            Some((stream, Remote { address, peer }))
        });
    }
}

/// Accepted connections inherit the limit, and announce it to their callers.
fn limit_segments(socket: &TcpListener) -> io::Result<()> {
    let bytes = SEGMENT_BYTES_MAX;
    let (value, length) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
    // SAFETY: the descriptor is open, and the kernel reads `length` bytes of a live integer.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_MAXSEG, value, length)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

async fn shake_hands(
    socket: TcpStream,
    security: Security,
) -> io::Result<(Box<dyn Io>, Option<Arc<Peer>>)> {
    let mut first = [0];
    socket.set_nodelay(true)?;
    socket.peek(&mut first).await?;
    let credentials = match security {
        Security::Members(credentials) => credentials,
        Security::Https(dir) => {
            let config = crate::public::https_config(&dir).map_err(|error| {
                io::Error::new(io::ErrorKind::InvalidData, format!("{error:#}"))
            })?;
            return Ok((Box::new(TlsAcceptor::from(config).accept(socket).await?), None));
        }
    };
    let Some(credentials) = credentials.filter(|_| tls::is_tls(first[0])) else {
        return Ok((Box::new(socket), None));
    };
    let snapshot = credentials.snapshot();
    let stream = TlsAcceptor::from(snapshot.server_config()).accept(socket).await?;
    let peer = snapshot.peer(stream.get_ref().1, true)?;
    Ok((Box::new(stream), Some(Arc::new(peer))))
}

impl Listener for Acceptor {
    type Io = Stream;
    type Addr = Remote;

    async fn accept(&mut self) -> (Stream, Remote) {
        loop {
            let has_room = self.handshakes.len() < HANDSHAKES_MAX;
            tokio::select! {
                (socket, address) = Listener::accept(&mut self.socket), if has_room => {
                    self.begin(socket, address);
                }
                Some(done) = self.handshakes.join_next() => {
                    if let Ok(Some(open)) = done {
                        return open;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Remote> {
        Ok(Remote { address: self.socket.local_addr()?, peer: None })
    }
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// One connection.
pub(crate) struct Stream {
    io: Box<dyn Io>,
    deadline: Pin<Box<Sleep>>,
    _slot: OwnedSemaphorePermit,
}

impl Stream {
    /// Ends a wait with an error once the deadline has passed.
    fn limit<T>(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match outcome {
            Poll::Pending if self.deadline.as_mut().poll(context).is_ready() => {
                Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
            }
            outcome => outcome,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.io).poll_read(context, into);
        self.limit(context, read)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(context, slices);
        if written.is_ready() {
            self.deadline.as_mut().reset(Instant::now() + SILENT_MAX);
        }
        self.limit(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(context);
        self.limit(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.io).poll_shutdown(context);
        self.limit(context, closed)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[tokio::test]
    async fn a_connection_beyond_the_limit_is_closed_until_another_has_ended() -> io::Result<()> {
        let mut acceptor =
            Acceptor::new(TcpListener::bind("127.0.0.1:0").await?, Security::Members(None));
        acceptor.slots = Arc::new(Semaphore::new(1));
        let address = acceptor.socket.local_addr()?;
        let call = || {
            let mut socket = std::net::TcpStream::connect(address)?;
            socket.write_all(b"G").map(|()| socket)
        };
        let _first = call()?;
        let open = acceptor.accept().await;

        let mut second = std::net::TcpStream::connect(address)?;
        let (socket, from) = acceptor.socket.accept().await?;
        acceptor.begin(socket, from);
        assert!(acceptor.handshakes.is_empty());
        assert_eq!(second.read(&mut [0])?, 0);

        drop(open);
        let third = call()?;
        assert_eq!(acceptor.accept().await.1.address, third.local_addr()?);
        Ok(())
    }
}
