//! A fetch of one block that the driver may answer with the page itself, leaving the block absent (rule H15).
//!
//! It is a [`Request::Fetch`] with a flag in a word that fetches do not use, so either side may be of release 0.2.0.

pub use crate::mailbox::PAGE_FOLLOWS;
use crate::mailbox::{self, Mailbox};
use crate::{Request, SegmentName, socket};

const FLAG_AT: usize = 8;

/// The request's bytes.
#[must_use]
pub fn request(name: &SegmentName, block: u32) -> [u8; Request::SIZE] {
    let mut bytes = Request::Fetch { name: *name, first: block, count: 1, hint: 0 }.encode();
    bytes[FLAG_AT] = 1;
    bytes
}

/// Whether the fetch that these bytes are may be answered with its page.
#[must_use]
pub fn is_allowed(bytes: &[u8; Request::SIZE]) -> bool {
    bytes[FLAG_AT] == 1
}

/// Makes the request on a connection, through its mailbox if possible. Returns the errno of the reply.
///
/// # Errors
/// The errno with which the connection has failed.
pub fn exchange(
    fd: i32,
    mailbox: &mut Option<Mailbox>,
    request: &[u8; Request::SIZE],
    page: &mut [u8],
) -> Result<i32, i32> {
    if let Some(mailbox) = mailbox
        && let Some(errno) = mailbox.ask(fd, request, page)?
    {
        return Ok(errno);
    }
    socket::send(fd, request, true)?;
    loop {
        match socket::await_reply(fd)?.errno {
            mailbox::FOLLOWS => *mailbox = Some(Mailbox::receive(fd)?),
            PAGE_FOLLOWS => return socket::receive(fd, page).map(|()| PAGE_FOLLOWS),
            errno => return Ok(errno),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_driver_sees_a_fetch_and_an_older_library_gets_no_page() {
        let name = SegmentName { tablespace: 1663, database: 5, relation: 7, fork: 0, segment: 3 };
        let fetch = Request::Fetch { name, first: 9, count: 1, hint: 0 };
        assert_eq!(Request::decode(&request(&name, 9)), Some(fetch));
        assert!(is_allowed(&request(&name, 9)) && !is_allowed(&fetch.encode()));
    }
}
