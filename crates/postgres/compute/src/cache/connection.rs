//! The daemon's end of one PostgreSQL process's connection: its socket, and its mailbox once it has missed many single
//! blocks (`seam` H17).

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;

use seam::mailbox::{self, Mailbox};
use seam::{Reply, Request, SharedBoard, descriptor, socket};

/// Creating a mailbox costs about what it saves on so many misses.
const MISSES_BEFORE_MAILBOX: u64 = 16;

pub(super) struct Connection<'a> {
    stream: &'a UnixStream,
    board: SharedBoard,
    mailbox: Option<Mailbox>,
    misses: u64,
}

impl Connection<'_> {
    pub(super) fn new(stream: &UnixStream, board: SharedBoard) -> Connection<'_> {
        Connection { stream, board, mailbox: None, misses: 0 }
    }

    /// `None` when the process has ended, in whatever way.
    pub(super) fn next_request(&mut self) -> Option<[u8; Request::SIZE]> {
        self.mailbox.as_mut().and_then(Mailbox::next_request).or_else(|| {
            let mut bytes = [0; Request::SIZE];
            socket::await_message(self.stream.as_raw_fd(), &mut bytes).ok().map(|()| bytes)
        })
    }

    /// Reads what follows a request.
    pub(super) fn receive(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.stream.read_exact(into)
    }

    pub(super) fn reply(&mut self, errno: i32, page: &[u8]) -> io::Result<()> {
        self.stream.write_all(&[&self.encode(errno), page].concat())
    }

    /// Replies to a request for a single page, in the way that it came.
    pub(super) fn reply_to_miss(&mut self, errno: i32, page: &[u8]) -> io::Result<()> {
        self.misses += 1;
        if self.misses == MISSES_BEFORE_MAILBOX {
            self.offer_mailbox()?;
        }
        if let Some(mailbox) = &mut self.mailbox {
            if mailbox.answer(errno, page) {
                return Ok(());
            }
            mailbox.open();
        }
        self.reply(errno, page)
    }

    /// If none can be created, the socket does the same work.
    fn offer_mailbox(&mut self) -> io::Result<()> {
        let socket = self.stream.as_raw_fd();
        let mut sent = Ok(());
        let created = Mailbox::create(|fd| {
            sent = socket::send(socket, &self.encode(mailbox::FOLLOWS), true)
                .and_then(|()| descriptor::send(socket, fd));
            sent
        });
        self.mailbox = created.ok();
        sent.map_err(io::Error::from_raw_os_error)
    }

    fn encode(&self, errno: i32) -> [u8; Reply::SIZE] {
        Reply { errno, generation: self.board.generation() }.encode()
    }
}
