//! Reading from the store: pages, ranges of pages, and the chain of batches.
//!
//! Reading order: `image` (pages that are not downloaded yet), `page`, `many`, `scan`, `chain`.

mod chain;
mod hold;
mod image;
mod many;
mod page;
mod scan;
