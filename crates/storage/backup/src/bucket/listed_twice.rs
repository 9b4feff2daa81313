//! A bucket for decisions that delete or forget what is not listed (rule `one-listing-proves-nothing`).

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use super::interface::Bucket;

/// Repeats every listing, and returns the names that either one has. It suits small folders.
pub(crate) struct ListedTwice<'a>(pub &'a dyn Bucket);

fn twice(list: impl Fn() -> anyhow::Result<Vec<String>>) -> anyhow::Result<Vec<String>> {
    Ok(BTreeSet::from_iter([list()?, list()?].concat()).into_iter().collect())
}

impl fmt::Display for ListedTwice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Bucket for ListedTwice<'_> {
    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        twice(|| self.0.list(folder))
    }

    fn list_after(&self, folder: &str, after: &str, limit: usize) -> anyhow::Result<Vec<String>> {
        let mut names = twice(|| self.0.list_after(folder, after, limit))?;
        names.truncate(limit);
        Ok(names)
    }

    fn put(&self, key: &str, object: Bytes) -> anyhow::Result<()> {
        self.0.put(key, object)
    }

    fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn delete(&self, key: &str) -> anyhow::Result<()> {
        self.0.delete(key)
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> anyhow::Result<Option<Bytes>> {
        self.0.get_range(key, range)
    }

    fn encrypts(&self) -> bool {
        self.0.encrypts()
    }

    fn encrypt_part(&self, name: &str, part: Bytes) -> anyhow::Result<Bytes> {
        self.0.encrypt_part(name, part)
    }

    fn decrypt_part(&self, name: &str, stored: Bytes) -> anyhow::Result<Bytes> {
        self.0.decrypt_part(name, stored)
    }

    fn concurrency(&self) -> usize {
        self.0.concurrency()
    }

    fn is_directory(&self) -> bool {
        self.0.is_directory()
    }
}
