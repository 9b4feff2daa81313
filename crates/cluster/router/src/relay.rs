//! Bytes from one connection to another. A session that is idle holds no buffer: each thread has one, used
//! between a read and the write that follows it; only what the other side does not take at once is kept.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Poll, ready};
use std::time::Duration;

use pgwire::routed::{NOTE_BYTES, Note};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

const BUFFER_BYTES: usize = 64 << 10;
/// A client's last message: type `X` and its length.
const TERMINATE: &[u8] = b"X\0\0\0\x04";

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER_BYTES].into());
}

/// Which side ended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The client said goodbye, or is gone.
    Client,
    /// The server ended it, and the client did not ask for that.
    Server,
}

/// The side of a pump that failed.
enum Side {
    From,
    To,
}

/// Moves bytes both ways until either side ends; `see` looks at what the server says before the client has it.
/// `owing` is true while the client has not taken all of that.
pub(crate) async fn relay(
    client: &mut TcpStream,
    server: &mut TcpStream,
    mut see: impl FnMut(&[u8]),
    owing: &AtomicBool,
) -> End {
    let goodbye = AtomicBool::new(false);
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let up = async {
        let last = |bytes: &[u8]| goodbye.store(bytes.ends_with(TERMINATE), Relaxed);
        match pump(&mut from_client, &mut to_server, last, &AtomicBool::new(false)).await {
            Err(Side::From) => return,
            // The server may have said why it went: that is still to be read.
            Err(Side::To) => {}
            Ok(()) => {
                goodbye.store(true, Relaxed);
                // A connection that is gone need not be told.
                poll_fn(|cx| Pin::new(&mut to_server).poll_shutdown(cx)).await.ok();
            }
        }
        pending().await
    };
    let down = pump(&mut from_server, &mut to_client, &mut see, owing);
    let end = tokio::select! {
        () = up => End::Client,
        ended = down => match ended {
            Err(Side::To) => End::Client,
            Ok(()) | Err(Side::From) => End::Server,
        },
    };
    if goodbye.load(Relaxed) { End::Client } else { end }
}

/// Moves bytes one way until there are no more. `owing` is true while some are left to be written.
async fn pump(
    from: &mut ReadHalf<'_>,
    to: &mut WriteHalf<'_>,
    mut see: impl FnMut(&[u8]),
    owing: &AtomicBool,
) -> Result<(), Side> {
    loop {
        let moved = poll_fn(|cx| {
            BUFFER.with_borrow_mut(|buffer| {
                let mut read = ReadBuf::new(buffer);
                ready!(Pin::new(&mut *from).poll_read(cx, &mut read)).map_err(|_| Side::From)?;
                let bytes = read.filled();
                if bytes.is_empty() {
                    return Poll::Ready(Ok(None));
                }
                see(bytes);
                let sent = match Pin::new(&mut *to).poll_write(cx, bytes) {
                    Poll::Ready(sent) => sent.map_err(|_| Side::To)?,
                    Poll::Pending => 0,
                };
                let rest = bytes.get(sent..).unwrap_or_default();
                owing.store(!rest.is_empty(), Relaxed);
                Poll::Ready(Ok(Some(rest.to_vec())))
            })
        });
        let Some(rest) = moved.await? else { return Ok(()) };
        let mut rest = rest.as_slice();
        while !rest.is_empty() {
            let sent = poll_fn(|cx| Pin::new(&mut *to).poll_write(cx, rest)).await;
            rest = rest.get(sent.map_err(|_| Side::To)?..).unwrap_or_default();
        }
        owing.store(false, Relaxed);
    }
}

/// Waits for bytes and adds them to `into`; zero when there will be no more.
pub(crate) async fn read_more(from: &TcpStream, into: &mut Vec<u8>) -> io::Result<usize> {
    loop {
        from.readable().await?;
        let read = BUFFER.with_borrow_mut(|buffer| {
            let count = from.try_read(buffer)?;
            into.extend_from_slice(buffer.get(..count).unwrap_or_default());
            Ok(count)
        });
        match read {
            Err(error) if is_early(&error) => {}
            read => return read,
        }
    }
}

/// No waiting for more to send, and notice when the other side is dead.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(10))?;
    Ok(sockopt::set_tcp_keepcnt(stream, 3)?)
}

/// Waits for bytes and returns a copy of them, leaving them in the socket.
pub(crate) async fn peek(from: &TcpStream) -> io::Result<Vec<u8>> {
    poll_fn(|cx| {
        BUFFER.with_borrow_mut(|buffer| {
            let mut read = ReadBuf::new(buffer);
            ready!(from.poll_peek(cx, &mut read))?;
            Poll::Ready(Ok(read.filled().to_vec()))
        })
    })
    .await
}

/// Reads exactly so many bytes.
pub(crate) async fn read_exact(from: &TcpStream, mut into: &mut [u8]) -> io::Result<()> {
    while !into.is_empty() {
        from.readable().await?;
        match from.try_read(into) {
            Ok(0) => return Err(io::Error::other("connection closed by the server")),
            Ok(count) => into = &mut into[count..],
            Err(error) if is_early(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads a server's answer to a preamble; none if it is something else, such as an error message.
pub(crate) async fn read_note(from: &TcpStream) -> io::Result<Option<Note>> {
    let mut note = [0; NOTE_BYTES];
    read_exact(from, &mut note).await?;
    Ok(Note::decode(note))
}

/// Sends all of it.
pub(crate) async fn write_all(to: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        to.writable().await?;
        match to.try_write(bytes) {
            Ok(sent) => bytes = bytes.get(sent..).unwrap_or_default(),
            Err(error) if is_early(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_early(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::sleep;

    use super::*;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (far, near) = tokio::join!(TcpStream::connect(address), listener.accept());
        (near.expect("accepted").0, far.expect("connected"))
    }

    #[test]
    fn it_is_known_whether_the_client_has_taken_all() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let ((mut client, reader), (mut server, writer)) =
                (connection().await, connection().await);
            let (owing, said) = (AtomicBool::new(false), vec![7; 32 << 20]);
            let until = async |expected| {
                while owing.load(Relaxed) != expected {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let reads_late = async {
                until(true).await;
                let mut read = Vec::new();
                while read.len() < said.len() {
                    read_more(&reader, &mut read).await.expect("more");
                }
                until(false).await;
            };
            let both = async { tokio::join!(write_all(&writer, &said), reads_late) };
            tokio::select! {
                _ = relay(&mut client, &mut server, |_| {}, &owing) => panic!("neither side ended"),
                (written, ()) = both => written.expect("written"),
            }
        });
    }
}
