//! Fetches that the daemon may answer without making their blocks present (rule H15): with the page itself, or by putting
//! the pages into the ring.
//!
//! Such a request is a [`Request::Fetch`] with a flag in a word that fetches do not use. A daemon that does not know the
//! flag's value fills the blocks.

use std::ops::Range;

use crate::area::Area;
use crate::mailbox::Address;
use crate::ring::Ring;
use crate::{Page, Request, SegmentName, descriptor, socket, sys};

/// In a reply, in place of an errno: the page comes next.
pub const PAGE_FOLLOWS: i32 = -1;
/// Likewise: what [`send_channel`] sends comes next, and then the real reply.
pub const CHANNEL_FOLLOWS: i32 = -3;

const FLAG_AT: usize = 8;
/// In place of an address, for a process that gets no mailbox.
const NO_MAILBOX: [u8; 4] = [0xff; 4];

/// What a fetch may be answered with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Accepts {
    /// Present blocks only.
    Files = 0,
    /// Also a page on the socket. The library of release 0.3.0 asks so.
    Page = 1,
    /// Also a [`Channel`], and pages in its ring.
    Channel = 2,
}

impl Accepts {
    /// Of the fetch that these bytes are.
    #[must_use]
    pub fn of(bytes: &[u8; Request::SIZE]) -> Accepts {
        match bytes[FLAG_AT] {
            1 => Accepts::Page,
            2 => Accepts::Channel,
            _ => Accepts::Files,
        }
    }

    /// The bytes of such a fetch.
    #[must_use]
    pub fn request(self, name: &SegmentName, blocks: &Range<u32>) -> [u8; Request::SIZE] {
        let (first, count) = (blocks.start, blocks.end.saturating_sub(blocks.start));
        let mut bytes = Request::Fetch { name: *name, first, count, hint: 0 }.encode();
        bytes[FLAG_AT] = self as u8;
        bytes
    }
}

/// A process's access to the daemon's shared memory. It belongs to one connection, and ends with it.
#[derive(Debug)]
pub struct Channel {
    area: Area,
    /// With the descriptor that wakes its loop.
    mailbox: Option<(Address, i32)>,
}

impl Channel {
    fn receive(socket: i32) -> Result<Channel, i32> {
        let fd = descriptor::receive(socket)?;
        let area = Area::map(fd);
        sys::close(fd);
        let mut channel = Channel { area: area?, mailbox: None };
        let mut bytes = [0; 4];
        socket::receive(socket, &mut bytes)?;
        if bytes != NO_MAILBOX {
            let number = u32::from_le_bytes(bytes);
            let address = Address { mailbox: number as u16, event_loop: (number >> 16) as u16 };
            channel.mailbox = Some((address, sys::move_high(descriptor::receive(socket)?)?));
        }
        Ok(channel)
    }

    /// Where scans find their pages.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        self.area.ring()
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.mailbox.inspect(|(_, bell)| sys::close(*bell));
    }
}

/// Sends the area's descriptor, and perhaps a mailbox with the descriptor that wakes its loop.
///
/// # Errors
/// The errno.
pub fn send_channel(socket: i32, area: i32, mailbox: Option<(Address, i32)>) -> Result<(), i32> {
    descriptor::send(socket, area)?;
    let Some((address, bell)) = mailbox else { return socket::send(socket, &NO_MAILBOX, true) };
    let number = u32::from(address.event_loop) << 16 | u32::from(address.mailbox);
    socket::send(socket, &number.to_le_bytes(), true)?;
    descriptor::send(socket, bell)
}

/// Asks for one block, in the connection's mailbox if possible. Returns the errno of the reply, or [`PAGE_FOLLOWS`] if the
/// page is in `page`. After zero the block has been made present or put into the ring.
///
/// # Errors
/// The errno with which the connection has failed.
pub fn ask_for_page(
    fd: i32,
    channel: &mut Option<Channel>,
    (name, block): (&SegmentName, u32),
    page: &mut Page,
) -> Result<i32, i32> {
    if let Some(Channel { area, mailbox: Some((address, bell)) }) = channel
        && area.mailboxes().ask((*address, *bell, fd), (name, block), page)?
    {
        return Ok(PAGE_FOLLOWS);
    }
    match ask_for_blocks(fd, channel, name, &(block..block + 1))? {
        PAGE_FOLLOWS => socket::receive(fd, page).map(|()| PAGE_FOLLOWS),
        errno => Ok(errno),
    }
}

/// Asks for two or more blocks on the socket, and returns the errno of the reply. After zero they have been made present
/// or put into the ring.
///
/// # Errors
/// The errno with which the connection has failed.
pub fn ask_for_blocks(
    fd: i32,
    channel: &mut Option<Channel>,
    name: &SegmentName,
    blocks: &Range<u32>,
) -> Result<i32, i32> {
    socket::send(fd, &Accepts::Channel.request(name, blocks), true)?;
    loop {
        match socket::await_reply(fd)?.errno {
            CHANNEL_FOLLOWS => *channel = Some(Channel::receive(fd)?),
            errno => return Ok(errno),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_daemon_sees_a_fetch_and_an_older_library_gets_no_page() {
        let name = SegmentName { tablespace: 1663, database: 5, relation: 7, fork: 0, segment: 3 };
        let fetch = Request::Fetch { name, first: 9, count: 1, hint: 0 };
        let request = Accepts::Channel.request(&name, &(9..10));
        assert_eq!(Request::decode(&request), Some(fetch));
        assert_eq!(
            [&request, &fetch.encode()].map(Accepts::of),
            [Accepts::Channel, Accepts::Files]
        );
    }
}
