//! Every segment of one node on one disk: hot log, immutable page files, manifests.
//!
//! A batch is durable, in the log all segments share, before [`Store::append`] returns; it is then
//! readable by page and by chain. What can never be void any more moves to page files sorted by key,
//! and small files are merged into larger ones, folding chains of parts into images.
//! Formats: `FORMAT.md`. Rules S1 and on: `README.md`.
//!
//! Reading order: [`entry`] (what goes into the log), [`store`] (the front), `log`, `index` and `table`
//! (memory), `version` and `read`, `pages` (files), `layers`, `choose`, `leisure`, `background`, `retire`, `reserve`, `merge`, `fold`, `manifest`, `ledger`,
//! `keys`, `recover`, [`hydrate`], [`seed`], [`image`], [`scrub`], [`damage`], [`mend`].

mod append;
mod background;
mod choose;
mod chunked;
mod codec;
pub mod damage;
mod deletes;
pub mod entry;
pub mod error;
mod fold;
mod freed;
pub mod hydrate;
pub mod identity;
pub mod image;
mod index;
mod keys;
mod layers;
mod ledger;
mod leisure;
mod links;
mod log;
mod manifest;
pub mod mend;
mod merge;
pub mod options;
mod pages;
mod read;
mod read_many;
mod recent;
mod recover;
mod reserve;
mod retire;
pub mod scrub;
pub mod seed;
mod segment;
pub mod stats;
pub mod store;
mod table;
mod version;

pub use damage::{Damage, DamagedSegment};
pub use entry::{HeldPart, LogEntry, PackedEntry, SegmentState};
pub use error::StoreError;
pub use hydrate::{Export, Hold, Install, Want};
pub use identity::Identity;
pub use image::{ImageSource, NOT_DOWNLOADED};
pub use keys::{Encryption, check_master_keys};
pub use mend::Mend;
pub use options::{MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN, Options};
pub use scrub::{Scrub, ScrubbedLog, ScrubbedSegment};
pub use seed::{ClonePoint, FileSharing, FlushLimit, Seeded};
pub use stats::{Stats, Usage};
pub use store::{Chain, RestoredSegment, ScanPage, Store};
