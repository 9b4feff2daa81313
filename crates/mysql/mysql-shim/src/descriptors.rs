//! What each open descriptor refers to.

use std::ffi::c_int;
use std::sync::{Arc, PoisonError, RwLock};

use crate::shim::{self, Shim};
use crate::space::Space;

#[derive(Clone)]
pub enum Kind {
    Log,
    Space(Arc<Space>),
    /// A file whose changes are events.
    Carried,
    /// Something else in the data directory; a local sync of it would be wasted.
    Local,
    /// A client's socket.
    Client,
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
    kinds[index] = kind;
}
