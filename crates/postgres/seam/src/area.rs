//! The shared memory through which processes get pages that are not read from their files: [`Mailboxes`] for single
//! ones, and the [`Ring`] for scans. It belongs to one daemon, which passes it to processes on their connections.
//!
//! It is sparse. The daemon allocates each part before anybody touches it, so a lack of memory raises no SIGBUS.

use std::mem::offset_of;
use std::ops::Range;

use crate::mailbox::Mailboxes;
use crate::ring::Ring;
use crate::sys::{self, Mapping};

#[repr(C)]
struct Layout {
    mailboxes: Mailboxes,
    ring: Ring,
}

/// One process's mapping of the area.
#[derive(Debug)]
pub struct Area(Mapping);

impl Area {
    /// Maps the area of this descriptor, which may be closed afterwards.
    ///
    /// # Errors
    /// The errno.
    pub fn map(fd: i32) -> Result<Area, i32> {
        if sys::file_bytes(fd)? != size_of::<Layout>() as u64 {
            return Err(libc::EPROTO);
        }
        Mapping::shared(fd, size_of::<Layout>()).map(Area)
    }

    fn layout(&self) -> &Layout {
        // SAFETY: the mapping is aligned and long enough, and any bytes are a valid `Layout`.
        unsafe { self.0.start().cast().as_ref() }
    }

    /// The mailboxes.
    #[must_use]
    pub fn mailboxes(&self) -> &Mailboxes {
        &self.layout().mailboxes
    }

    /// The ring.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.layout().ring
    }
}

/// The daemon's area, with its descriptor.
#[derive(Debug)]
pub struct OwnedArea {
    /// The daemon's mapping.
    pub area: Area,
    fd: i32,
}

impl OwnedArea {
    /// An area with an empty ring, and without an allocated mailbox.
    ///
    /// # Errors
    /// The errno.
    pub fn create() -> Result<OwnedArea, i32> {
        // SAFETY: the name is terminated.
        let fd = unsafe { libc::memfd_create(c"sixfold-pages".as_ptr(), libc::MFD_CLOEXEC) };
        sys::check(fd.into())?;
        let area = sys::resize(fd, size_of::<Layout>() as u64).and_then(|()| Area::map(fd));
        let owned = OwnedArea { area: area.inspect_err(|_| sys::close(fd))?, fd };
        owned.allocate(offset_of!(Layout, mailboxes), Mailboxes::HEADER)?;
        owned.allocate(offset_of!(Layout, ring), Ring::HEADER)?;
        Ok(owned)
    }

    /// What [`Area::map`] takes.
    #[must_use]
    pub fn descriptor(&self) -> i32 {
        self.fd
    }

    /// Allocates a mailbox's memory.
    ///
    /// # Errors
    /// The errno.
    pub fn allocate_mailbox(&self, number: usize) -> Result<(), i32> {
        self.allocate(offset_of!(Layout, mailboxes), Mailboxes::bytes_of(number))
    }

    /// Allocates the memory of one of the ring's entries.
    ///
    /// # Errors
    /// The errno.
    pub fn allocate_entry(&self, number: usize) -> Result<(), i32> {
        self.allocate(offset_of!(Layout, ring), Ring::bytes_of(number))
    }

    fn allocate(&self, part: usize, bytes: Range<usize>) -> Result<(), i32> {
        let (start, length) = (part + bytes.start, bytes.len());
        loop {
            // SAFETY: no memory of this process is involved.
            let result = unsafe { libc::syscall(libc::SYS_fallocate, self.fd, 0, start, length) };
            match sys::check(result) {
                Err(libc::EINTR) => {}
                done => return done.map(drop),
            }
        }
    }
}

impl Drop for OwnedArea {
    fn drop(&mut self) {
        sys::close(self.fd);
    }
}
