//! The first content of a new volume's segment: hard links to another volume's page files (a clone), or a
//! stub for an image in an object store (a lazy restore; see [`crate::image`]).
//!
//! Reading order: `remote` (the files of a save), `download`, `create`.

mod create;
pub(crate) mod download;
mod remote;

pub use create::{ClonePoint, FileSharing, FlushLimit, Seeded};
