//! What the databases need from a host: locales, collation libraries, extensions' libraries (`daemon` D280).
//!
//! - D282: the writer reads the needs from the system catalogs through the background worker, and again only where the
//!   log shows a change. It keeps a copy in the volume, for clones and for other regions.
//! - D283: a locale is tried in a new process. A running server cannot use one that was added to the C library's archive
//!   after it started.
//!
//! Reading order: `host` (what this host has), `catalogs` (the queries), `stored`, `thread` (the writer's part).

mod catalogs;
pub(crate) mod host;
pub(crate) mod stored;
pub(crate) mod thread;

pub use host::lacks;
