//! Reads blocks as a backend with the current library does.

use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;

use seam::bypass::{self, Channel, PAGE_FOLLOWS};
use seam::{Map, Page};

use super::world::{BLOCK, NAME, World};

pub struct Process<'a> {
    world: &'a World,
    socket: UnixStream,
    channel: Option<Channel>,
    pub map: Map,
}

impl Process<'_> {
    pub fn of(world: &World) -> Process<'_> {
        let socket = UnixStream::connect(world.instance.socket().as_str()).expect("connected");
        Process { world, socket, channel: None, map: world.map() }
    }

    /// A block's page, if the ring has it.
    pub fn in_ring(&self, block: u32) -> Option<Vec<u8>> {
        let mut page: Page = [0; BLOCK];
        self.channel.as_ref()?.ring().read(&self.map, block, &mut page).then(|| page.to_vec())
    }

    /// Asks the daemon for a block. `None` if it is to be looked for again.
    pub fn ask(&mut self, block: u32) -> Result<Option<Vec<u8>>, i32> {
        let (socket, mut page) = (self.socket.as_raw_fd(), [0; BLOCK]);
        match bypass::ask_for_page(socket, &mut self.channel, (&NAME, block), &mut page)? {
            0 => Ok(None),
            PAGE_FOLLOWS => Ok(Some(page.to_vec())),
            errno => Err(errno),
        }
    }

    /// A block's page, from wherever it is.
    pub fn read(&mut self, block: u32) -> Vec<u8> {
        while self.map.look(block).is_absent() {
            if let Some(page) = self.in_ring(block).or_else(|| self.ask(block).expect("answered")) {
                return page;
            }
        }
        self.world.local(block)
    }
}
