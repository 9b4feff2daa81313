//! Gives processes their access to the shared memory (`seam` H17 and H20), and takes their mailboxes back.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::event::{EventfdFlags, eventfd};
use seam::area::OwnedArea;
use seam::bypass;
use seam::mailbox::{Address, MAILBOXES, Mailboxes};

use crate::cache::read_ahead::Scans;
use crate::cache::streams::{Stream, Streams};

/// A process's recent misses. Its connection's thread and its event loop both see some of them.
pub(super) type SharedScans = Arc<Mutex<Scans>>;

/// The shared memory, and who has which mailbox.
#[derive(Debug)]
pub(super) struct Channels {
    area: Arc<OwnedArea>,
    streams: Arc<Streams>,
    /// One for each event loop, which a write to it wakes.
    bells: Vec<OwnedFd>,
    /// By mailbox; `None` for a free one.
    owners: Mutex<Vec<Option<SharedScans>>>,
    opened: AtomicU64,
}

/// One process's access. Its mailbox is free again when this is dropped.
#[derive(Debug)]
pub(super) struct Channel<'a> {
    channels: &'a Channels,
    mailbox: Option<usize>,
    pub(super) stream: Stream,
}

impl Channels {
    /// For so many event loops. Without any, processes get no mailboxes.
    pub(super) fn new(loops: usize) -> io::Result<Channels> {
        let area = Arc::new(OwnedArea::create().map_err(io::Error::from_raw_os_error)?);
        let bell = |_| eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        Ok(Channels {
            streams: Streams::new(Arc::clone(&area)),
            area,
            bells: (0..loops).map(bell).collect::<Result<_, _>>()?,
            owners: Mutex::default(),
            opened: AtomicU64::new(0),
        })
    }

    pub(super) fn mailboxes(&self) -> &Mailboxes {
        self.area.area.mailboxes()
    }

    pub(super) fn bells(&self) -> impl Iterator<Item = RawFd> {
        self.bells.iter().map(OwnedFd::as_raw_fd)
    }

    pub(super) fn wake_loops(&self) {
        for bell in &self.bells {
            // It fails only if the count is full, and then the loop has been woken.
            rustix::io::write(bell, &1_u64.to_ne_bytes()).ok();
        }
    }

    fn owners(&self) -> MutexGuard<'_, Vec<Option<SharedScans>>> {
        self.owners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The recent misses of the process that has this mailbox.
    pub(super) fn scans_of(&self, mailbox: usize) -> Option<SharedScans> {
        self.owners().get(mailbox)?.clone()
    }

    /// A channel, with a mailbox if one is free.
    pub(super) fn open(&self, scans: &SharedScans) -> Channel<'_> {
        let stream = self.streams.stream(self.opened.fetch_add(1, Relaxed));
        Channel { channels: self, mailbox: self.take_mailbox(scans), stream }
    }

    fn take_mailbox(&self, scans: &SharedScans) -> Option<usize> {
        let mut owners = self.owners();
        let number = owners.iter().position(Option::is_none).unwrap_or(owners.len());
        if self.bells.is_empty() || number == MAILBOXES {
            return None;
        }
        if number == owners.len() {
            self.area.allocate_mailbox(number).ok()?;
            owners.push(None);
        }
        owners[number] = Some(Arc::clone(scans));
        Some(number)
    }
}

impl Channel<'_> {
    /// Sends the process its end.
    pub(super) fn send(&self, socket: RawFd) -> io::Result<()> {
        let Channels { area, bells, .. } = self.channels;
        let mailbox = self.mailbox.map(|number| {
            let event_loop = number % bells.len();
            let address = Address { mailbox: number as u16, event_loop: event_loop as u16 };
            (address, bells[event_loop].as_raw_fd())
        });
        bypass::send_channel(socket, area.descriptor(), mailbox)
            .map_err(io::Error::from_raw_os_error)
    }
}

impl Drop for Channel<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.mailbox {
            self.channels.mailboxes().reset(number);
            self.channels.owners()[number] = None;
        }
    }
}
