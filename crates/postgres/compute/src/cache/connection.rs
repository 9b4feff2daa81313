//! The daemon's end of one PostgreSQL process's connection: its socket, and its channel once it has missed twice.

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;

use seam::bypass::CHANNEL_FOLLOWS;
use seam::{Reply, Request, SharedBoard, socket};

use crate::cache::channels::{Channel, Channels, SharedScans};
use crate::cache::streams::Stream;

/// The second miss is the first that can continue a scan.
const MISSES_BEFORE_CHANNEL: u64 = 2;

pub(super) struct Connection<'a> {
    socket: &'a UnixStream,
    board: SharedBoard,
    channels: &'a Channels,
    channel: Option<Channel<'a>>,
    misses: u64,
    pub(super) scans: SharedScans,
}

impl<'a> Connection<'a> {
    pub(super) fn new(socket: &'a UnixStream, board: SharedBoard, channels: &'a Channels) -> Self {
        Connection {
            socket,
            board,
            channels,
            channel: None,
            misses: 0,
            scans: SharedScans::default(),
        }
    }

    /// `None` when the process has ended, in whatever way.
    pub(super) fn next_request(&self) -> Option<[u8; Request::SIZE]> {
        let mut bytes = [0; Request::SIZE];
        socket::await_message(self.socket.as_raw_fd(), &mut bytes).ok().map(|()| bytes)
    }

    /// Reads what follows a request.
    pub(super) fn receive(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.socket.read_exact(into)
    }

    pub(super) fn reply(&mut self, errno: i32, page: &[u8]) -> io::Result<()> {
        let reply = Reply { errno, generation: self.board.generation() }.encode();
        self.socket.write_all(&[&reply, page].concat())
    }

    /// Counts a miss that accepts a channel, and sends one when it is due.
    pub(super) fn offer_channel(&mut self) -> io::Result<()> {
        self.misses += 1;
        if self.misses == MISSES_BEFORE_CHANNEL {
            self.reply(CHANNEL_FOLLOWS, &[])?;
            self.channel.insert(self.channels.open(&self.scans)).send(self.socket.as_raw_fd())?;
        }
        Ok(())
    }

    /// The ring, if the process has it.
    pub(super) fn stream(&self) -> Option<&Stream> {
        self.channel.as_ref().map(|channel| &channel.stream)
    }
}
