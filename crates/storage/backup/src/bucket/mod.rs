//! The object store behind four blocking calls. It must read and list what was written before; conditional writes
//! are not needed.
//!
//! Reading order: here, `location` (URLs), `store` (S3 and directories), `settings` (S3's endpoint and
//! credentials), `variables` (a file of them), `http` (the S3 client's transport), `encrypted`.

mod encrypted;
mod http;
mod location;
mod owner;
mod settings;
mod store;
mod variables;

use std::fmt::Display;

use anyhow::Context as _;
use bytes::Bytes;
pub use encrypted::{StoredKey, rewrap, stored_keys};
pub use location::Location;
pub use settings::{S3Settings, use_host_file};
pub use store::Store;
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
