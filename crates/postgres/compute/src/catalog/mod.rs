//! The catalog: which relations, databases and small files exist, and in which group each extent lies.
//!
//! Reading order: [`changes`], `extents`, `extent_map`, [`mirror`], `copying`, `dialect`, `architecture`, `large`, [`origins`], [`read`].

mod architecture;
pub mod changes;
mod copying;
mod dialect;
pub(crate) mod extent_map;
mod extents;
mod large;
pub mod mirror;
pub mod origins;
pub mod read;

pub use mirror::{BLOCK_BYTES, Catalog, CatalogError, ForkInfo, extent_blocks, file};

#[doc(hidden)]
pub mod allocator {
    pub use daemon::ExtentAllocator as Room;
}
