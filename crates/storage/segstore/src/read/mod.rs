//! Reading from the store: pages, ranges of pages, and the chain of batches.
//!
//! Reading order: `image` (pages that are not downloaded yet), `page`, `many`, `packed`, `scan`, `chain`.

mod chain;
mod hold;
mod image;
mod many;
mod packed;
mod page;
mod scan;

pub use packed::PackedRead;
