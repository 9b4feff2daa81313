//! What each open descriptor refers to.

use std::ffi::c_int;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use crate::checked::Opened;
use crate::shim::{self, Shim};
use crate::space::Space;

#[derive(Clone)]
pub enum Kind {
    Log,
    LogSegment,
    Space(Arc<Space>),
    /// A file whose changes are events.
    Carried(Content, Opened),
    /// A temporary file, a replica's, or one that is open only for reading.
    Checked(Opened),
    /// Something else in the data directory; a local sync of it would be wasted.
    Local,
    Client(Arc<Client>),
    /// What a replica's server takes for its listening socket.
    Listener,
}

impl Kind {
    pub fn opened(self) -> Option<Opened> {
        match self {
            Kind::Carried(_, opened) | Kind::Checked(opened) => Some(opened),
            _ => None,
        }
    }
}

/// What is known of a client's socket.
#[derive(Default)]
pub struct Client {
    /// The first bytes have arrived, so no router's offer can follow.
    pub has_spoken: AtomicBool,
    /// The connection on which a router has offered it. Its end tells the router that the session is over.
    pub router: OnceLock<OwnedFd>,
    /// The uptime since which it has neither a statement running nor a snapshot.
    pub idle_since: AtomicU64,
    pub is_in_transaction: AtomicBool,
    /// Its last statement has begun a transaction, and has taken no snapshot.
    pub has_only_begun: AtomicBool,
}

#[derive(Clone, Copy)]
pub enum Content {
    Binlog,
    /// The log of DDL, or Aria's.
    OtherLog,
    Data,
}

impl Content {
    pub fn at(path: &[u8]) -> Content {
        if path == b"ddl_recovery.log" || path.starts_with(b"aria_log.") {
            return Content::OtherLog;
        }
        mysql_seam::binlog_number(path).map_or(Content::Data, |_| Content::Binlog)
    }
}

static KINDS: RwLock<Vec<Option<Kind>>> = RwLock::new(Vec::new());

/// Takes no lock for the standard streams, which signal handlers write to.
pub fn get(fd: c_int) -> Option<(&'static Shim, Kind)> {
    let (shim, fd) = (shim::get()?, usize::try_from(fd).ok().filter(|fd| *fd > 2)?);
    let kinds = KINDS.read().unwrap_or_else(PoisonError::into_inner);
    Some((shim, kinds.get(fd)?.clone()?))
}

pub fn set(fd: c_int, kind: Option<Kind>) {
    let Ok(index) = usize::try_from(fd) else { return };
    if kind.is_none() && get(fd).is_none() {
        return;
    }
    let mut kinds = KINDS.write().unwrap_or_else(PoisonError::into_inner);
    if kinds.len() <= index {
        kinds.resize(index + 1, None);
    }
    let replaced = std::mem::replace(&mut kinds[index], kind);
    // It may own a descriptor, and closing that leads back here.
    drop(kinds);
    drop(replaced);
}

/// None of the sockets is closed meanwhile.
pub fn for_each_client(visit: impl Fn(c_int, &Client)) {
    for (fd, kind) in (0..).zip(KINDS.read().unwrap_or_else(PoisonError::into_inner).iter()) {
        if let Some(Kind::Client(client)) = kind {
            visit(fd, client);
        }
    }
}
