//! The socket on which the daemon runs SQL in the server (`mysql` M14). Only the server's own user can reach it.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::net::UnixStream;

use mywire::packet::ServerError;
use mywire::server::{Connection, Reply};

use crate::shim::Shim;
use crate::support::spawn;

const QUIT: u8 = 1;
const USE: u8 = 2;
const QUERY: u8 = 3;
const PING: u8 = 14;

/// A session inside the server, on this thread.
pub trait Sql {
    /// A server that shuts down waits for its sessions to end.
    fn is_stopping(&self) -> bool;

    /// Runs statements up to the first that fails, and gives at least one reply.
    fn run(&mut self, text: &[u8]) -> Vec<Reply>;

    /// Answers a command of Sixfold's own, after which the connection ends.
    fn last_command(&mut self, _command: &[u8]) -> Option<io::Result<Reply>> {
        None
    }
}

/// Gives each connection a thread.
pub fn accept_all(shim: &'static Shim, run: fn(&Shim, UnixStream)) -> ! {
    loop {
        // SAFETY: no address is asked for. The C library's name would lead to this library.
        let fd = unsafe {
            libc::syscall(libc::SYS_accept4, shim.service, 0usize, 0usize, libc::SOCK_CLOEXEC)
        };
        if fd < 0 {
            ipc::sys::sleep(20);
            continue;
        }
        // SAFETY: the descriptor is new.
        let socket = unsafe { UnixStream::from_raw_fd(fd as c_int) };
        spawn(move || run(shim, socket));
    }
}

/// An error means that the client has gone.
pub fn serve(
    shim: &Shim,
    socket: &UnixStream,
    version: &str,
    session: &mut dyn Sql,
) -> io::Result<()> {
    let mut client = Connection::accept(socket, version, &[b'-'; 20], None)?;
    loop {
        shim.stream.sync_own((shim.dialect.relies_on_deferred_sync)());
        client.flush()?;
        while !ipc::descriptor::is_readable(socket.as_raw_fd(), 100) {
            if session.is_stopping() {
                return Ok(());
            }
        }
        let command = client.command()?;
        let replies = match command.split_first().filter(|_| !session.is_stopping()) {
            None | Some((&QUIT, _)) => return Ok(()),
            Some((&QUERY, text)) => session.run(text),
            Some((&USE, name)) => {
                let name = mywire::identifier(&String::from_utf8_lossy(name));
                session.run(format!("USE {name}").as_bytes())
            }
            Some((&PING, _)) => session.run(b"DO 0"),
            Some(_) => {
                if let Some(reply) = session.last_command(&command) {
                    client.reply(&reply?, false);
                    return client.flush();
                }
                let message = "This socket takes only text queries".to_owned();
                vec![Reply::Error(ServerError { code: 1047, message })]
            }
        };
        for (reply, later) in replies.iter().zip((0..replies.len()).rev()) {
            client.reply(reply, later > 0);
        }
    }
}
