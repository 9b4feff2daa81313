//! What a manifest records about a page file, and the name of the file.

use types::{Lsn, PageKey, SegmentId};

use super::block::{Binding, Layout};
use super::file_key::SealedKey;

/// What the manifest knows of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct FileMeta {
    /// Its name here.
    pub(crate) number: u64,
    /// The segment that first wrote it. Bound into its checksums, so it can be linked into another one.
    pub(crate) origin: SegmentId,
    /// Bound into its checksums.
    pub(crate) birth: u64,
    pub(crate) layout: Layout,
    /// Its key, if it is encrypted.
    pub(crate) key: Option<SealedKey>,
    /// Its size without compression and encryption, as in layout 4. Merges are planned by this.
    pub(crate) bytes: u64,
    /// Its size on disk.
    pub(crate) stored: u64,
    /// Versions end in `(low, high]`.
    pub(crate) low: Lsn,
    pub(crate) high: Lsn,
    pub(crate) images: u64,
    pub(crate) deltas: u64,
    pub(crate) deletes: u64,
    /// Of a base file, the key at which its range begins; none in a delta layer (`layers`).
    pub(crate) from: Option<PageKey>,
}

impl FileMeta {
    pub(crate) fn binding(&self) -> Binding {
        Binding { segment: self.origin, birth: self.birth }
    }
}

/// Name of a page file in its segment's directory.
pub(crate) fn file_name(number: u64) -> String {
    format!("{number:08}.pages")
}
