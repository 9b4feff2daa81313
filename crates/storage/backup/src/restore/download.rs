//! How a storage node reads the chunks of a lazily restored volume, and keeps them pinned meanwhile.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use segstore::ImageSource;
use serde::{Deserialize, Serialize};
use types::PageKey;

use crate::bucket::{Bucket, Store, read};
use crate::engine::Engine;
use crate::format::chunk::Chunk;
use crate::pins::Pin;
use crate::time::Time;

/// Between two renewals of a pin by one node.
const RENEW_EVERY: Duration = Duration::from_secs(3600);

/// Where a chunk is. Storage nodes keep it in their stubs, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChunkAddress {
    pub(super) url: String,
    #[serde(flatten)]
    pub(super) pin: Pin,
    pub(super) number: u64,
}

impl ChunkAddress {
    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("plain values").into()
    }

    /// Reads a stub's entry.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(object: &[u8]) -> anyhow::Result<ChunkAddress> {
        serde_json::from_slice(object).context("invalid address of a backup object")
    }

    /// The chunk's pages, as a restored volume gets them.
    ///
    /// # Errors
    /// When the bucket fails, or the chunk is missing or corrupt.
    pub fn pages(
        &self,
        bucket: &dyn Bucket,
        engine: Engine,
    ) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
        let key = self.pin.chunk(self.number).key(self.pin.volume);
        let chunk = read(bucket, &key, Chunk::decode)?;
        let chunk = chunk.with_context(|| format!("backup object {bucket}/{key} is missing"))?;
        let restored = |(key, page)| (key, (engine.restored_page)(&key, page));
        Ok(chunk.pages.into_iter().map(restored).collect())
    }
}

/// See the module's description.
#[derive(Debug)]
pub struct Downloader {
    engine: Engine,
    buckets: Mutex<BTreeMap<String, Arc<Store>>>,
    /// When each pin was last renewed from here.
    renewed: Mutex<BTreeMap<String, Instant>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Downloader {
    /// Uses the process's credentials.
    #[must_use]
    pub fn new(engine: Engine) -> Downloader {
        Downloader { engine, buckets: Mutex::default(), renewed: Mutex::default() }
    }

    fn open(&self, object: &[u8]) -> anyhow::Result<(ChunkAddress, Arc<Store>)> {
        let address = ChunkAddress::decode(object)?;
        let known = lock(&self.buckets).get(&address.url).cloned();
        let bucket = match known {
            Some(bucket) => bucket,
            None => Arc::new(Store::open(&address.url.parse().map_err(anyhow::Error::msg)?)?),
        };
        lock(&self.buckets).insert(address.url.clone(), Arc::clone(&bucket));
        Ok((address, bucket))
    }

    /// A pin that cannot be renewed must not stop the download.
    fn renew_if_due(&self, bucket: &Store, pin: &Pin) {
        {
            let mut renewed = lock(&self.renewed);
            renewed.retain(|_, at| at.elapsed() < RENEW_EVERY);
            if renewed.contains_key(&pin.key()) {
                return;
            }
            renewed.insert(pin.key(), Instant::now());
        }
        if let Err(error) = pin.renew(bucket, Time::now()) {
            tracing::warn!(error = format!("{error:#}"), "cannot renew the pin of a backup image");
        }
    }
}

impl ImageSource for Downloader {
    fn check(&self, object: &[u8]) -> Result<(), String> {
        let checked = self.open(object).and_then(|(ChunkAddress { pin, .. }, bucket)| {
            let is_there = bucket.get(&pin.key())?.is_some();
            ensure!(is_there, "{bucket} is not the same store on this node");
            lock(&self.renewed).insert(pin.key(), Instant::now());
            Ok(())
        });
        checked.map_err(|error| format!("{error:#}"))
    }

    fn fetch(&self, object: &[u8]) -> Result<Vec<(PageKey, Bytes)>, String> {
        let pages = self.open(object).and_then(|(address, bucket)| {
            self.renew_if_due(&bucket, &address.pin);
            address.pages(&*bucket, self.engine)
        });
        pages.map_err(|error| format!("{error:#}"))
    }
}
