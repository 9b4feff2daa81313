//! The calls that an object store offers, and reading, writing and listing a backup's objects through them.

use std::fmt::Display;
use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;
use types::VolumeId;

use crate::format::keys::{Folder, Name};
use crate::format::{FormatError, envelope};

/// An object store below one prefix. It displays as its URL.
pub trait Bucket: Display + Sync {
    /// Stores an object durably, whole or not at all.
    ///
    /// # Errors
    /// When the store fails; the object may exist all the same.
    fn put(&self, key: &str, object: Bytes) -> anyhow::Result<()>;

    /// An object; `None` if there is none.
    ///
    /// # Errors
    /// When the store fails.
    fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>>;

    /// The names of a folder's objects and subfolders.
    ///
    /// # Errors
    /// When the store fails.
    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>>;

    /// The names in a folder that has no subfolders, without holding them all in memory.
    ///
    /// # Errors
    /// When the store fails.
    fn visit(&self, folder: &str, each: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
        self.list(folder).map(|names| names.iter().for_each(|name| each(name)))
    }

    /// Deletes an object if it exists.
    ///
    /// # Errors
    /// When the store fails.
    fn delete(&self, key: &str) -> anyhow::Result<()>;

    /// Some bytes of an object as it is stored, fewer if it ends before; `None` if there is none.
    ///
    /// # Errors
    /// When the store fails.
    fn get_range(&self, key: &str, range: Range<u64>) -> anyhow::Result<Option<Bytes>> {
        Ok(self.get(key)?.map(|object| {
            let end = object.len().min(range.end as usize);
            object.slice(end.min(range.start as usize)..end)
        }))
    }

    /// The first `limit` names after `after` in a folder that has no subfolders, in order.
    ///
    /// # Errors
    /// When the store fails.
    fn list_after(&self, folder: &str, after: &str, limit: usize) -> anyhow::Result<Vec<String>> {
        let mut names = self.list(folder)?;
        names.retain(|name| name.as_str() > after);
        names.sort_unstable();
        names.truncate(limit);
        Ok(names)
    }

    /// Whether it encrypts the objects that hold data.
    fn encrypts(&self) -> bool {
        false
    }

    /// What to store for one part of an object that is read by ranges. `name` is `KEY@OFFSET`.
    ///
    /// # Errors
    /// When the data key cannot be had.
    fn encrypt_part(&self, _name: &str, part: Bytes) -> anyhow::Result<Bytes> {
        Ok(part)
    }

    /// Reverses [`Bucket::encrypt_part`].
    ///
    /// # Errors
    /// Also when the part is corrupt.
    fn decrypt_part(&self, _name: &str, stored: Bytes) -> anyhow::Result<Bytes> {
        Ok(stored)
    }

    /// How many requests one caller should make at once.
    fn concurrency(&self) -> usize {
        1
    }

    /// Whether it is a directory. Requests then cost nothing, and it may be unmounted at any moment.
    fn is_directory(&self) -> bool {
        false
    }
}

/// Checks and decodes an object; `None` if there is none.
pub(crate) fn read<T>(
    bucket: &dyn Bucket,
    key: &str,
    decode: fn(Bytes) -> Result<T, FormatError>,
) -> anyhow::Result<Option<T>> {
    let decoded = bucket.get(key)?.map(|object| envelope::open(key, object).and_then(decode));
    decoded.transpose().with_context(|| format!("cannot use backup object {bucket}/{key}"))
}

/// Stores `content` in an envelope; returns the object's size.
pub(crate) fn write(bucket: &dyn Bucket, key: &str, content: &[u8]) -> anyhow::Result<u64> {
    let object = envelope::seal(key, content);
    let bytes = object.len() as u64;
    bucket.put(key, object).map(|()| bytes)
}

/// The objects that archivers wrote into a folder, oldest first.
pub(crate) fn names(
    bucket: &dyn Bucket,
    volume: VolumeId,
    folder: Folder,
) -> anyhow::Result<Vec<Name>> {
    let mut names = Vec::new();
    bucket.visit(&folder.of(volume), &mut |entry| names.extend(Name::parse(folder, entry)))?;
    names.sort_unstable();
    Ok(names)
}
