//! How a storage node reads the pages of a lazily restored volume, and keeps their objects pinned meanwhile.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use registry::text;
use segstore::ImageSource;
use serde::{Deserialize, Serialize};
use telemetry::jobs::BACKUP;
use types::{PageKey, VolumeId};

use crate::bucket::{Bucket, Store, lock};
use crate::engine::Engine;
use crate::format::chunk::Chunk;
use crate::format::id::{Id, Kind};
use crate::layers::objects::Objects;
use crate::layers::piece::{Piece, Tables};
use crate::pins::Pin;
use crate::time::Time;

/// Between two renewals of a pin by one node.
const RENEW_EVERY: Duration = Duration::from_secs(3600);

/// Where the pages of a key range are. Storage nodes keep it in their stubs, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChunkAddress {
    pub(super) url: String,
    #[serde(flatten)]
    pub(super) source: Source,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Source {
    /// A chunk of an image in format 1.
    Chunk {
        #[serde(flatten)]
        pin: Pin,
        number: u64,
    },
    /// It lacks the fields of a chunk's address, so a node of 0.2.0 refuses it and does not serve the chunk alone.
    Piece {
        #[serde(with = "text")]
        volume: VolumeId,
        lease: Id,
        piece: Piece,
    },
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

    /// The pages, as a restored volume gets them.
    ///
    /// # Errors
    /// When the bucket fails, an object is missing or corrupt, or the address is from a plan
    /// [with redo](crate::Plan::with_redo).
    pub fn pages(
        &self,
        bucket: &dyn Bucket,
        engine: Engine,
    ) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
        self.build(bucket, &Tables::default(), engine, None)
    }

    /// The same for any address.
    ///
    /// # Errors
    /// When the bucket fails, or an object is missing or corrupt.
    pub fn pages_with_redo(
        &self,
        bucket: &dyn Bucket,
        engine: Engine,
        redo: &dyn types::Engine,
    ) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
        self.build(bucket, &Tables::default(), engine, Some(redo))
    }

    fn build(
        &self,
        bucket: &dyn Bucket,
        tables: &Tables,
        engine: Engine,
        redo: Option<&dyn types::Engine>,
    ) -> anyhow::Result<Vec<(PageKey, Bytes)>> {
        let objects = Objects::new(bucket, self.volume());
        let pages = match &self.source {
            Source::Chunk { pin, number } => {
                objects.read(&pin.chunk(*number).key(pin.volume), Chunk::decode)?.pages
            }
            Source::Piece { piece, .. } => piece.pages(objects, tables, redo)?,
        };
        let restored = |(key, page)| (key, (engine.restored_page)(&key, page));
        Ok(pages.into_iter().map(restored).collect())
    }

    fn volume(&self) -> VolumeId {
        match &self.source {
            Source::Chunk { pin, .. } => pin.volume,
            Source::Piece { volume, .. } => *volume,
        }
    }

    fn pin_key(&self) -> String {
        match &self.source {
            Source::Chunk { pin, .. } => pin.key(),
            Source::Piece { volume, lease, .. } => Kind::Leases.key(*volume, *lease),
        }
    }

    fn renew(&self, bucket: &dyn Bucket) -> anyhow::Result<()> {
        match &self.source {
            Source::Chunk { pin, .. } => pin.renew(bucket, Time::now()),
            Source::Piece { volume, lease, .. } => {
                Objects::new(bucket, *volume).renew(*lease, Time::now())
            }
        }
    }
}

/// See the module's description.
#[derive(Debug)]
pub struct Downloader {
    engine: Engine,
    buckets: Mutex<BTreeMap<String, Arc<Store>>>,
    /// When each pin was last renewed from here.
    renewed: Mutex<BTreeMap<String, Instant>>,
    /// The address of the store, and the pin, that were checked last. A volume has one check for each segment.
    checked: Mutex<(String, String)>,
    tables: Tables,
}

impl Downloader {
    /// Uses the process's credentials.
    #[must_use]
    pub fn new(engine: Engine) -> Downloader {
        Downloader {
            engine,
            buckets: Mutex::default(),
            renewed: Mutex::default(),
            checked: Mutex::default(),
            tables: Tables::default(),
        }
    }

    fn pages(
        &self,
        object: &[u8],
        redo: Option<&dyn types::Engine>,
    ) -> Result<Vec<(PageKey, Bytes)>, String> {
        // A panic must not reach the store, which has called this.
        let pages = BACKUP.attempt(|| {
            let (address, bucket) = self.open(object)?;
            self.renew_if_due(&bucket, &address);
            address.build(&*bucket, &self.tables, self.engine, redo)
        });
        pages.map_err(|error| format!("{error:#}"))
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
    fn renew_if_due(&self, bucket: &Store, address: &ChunkAddress) {
        {
            let mut renewed = lock(&self.renewed);
            renewed.retain(|_, at| at.elapsed() < RENEW_EVERY);
            if renewed.contains_key(&address.pin_key()) {
                return;
            }
            renewed.insert(address.pin_key(), Instant::now());
        }
        if let Err(error) = address.renew(bucket) {
            tracing::warn!(error = format!("{error:#}"), "cannot renew the pin of a backup");
        }
    }
}

impl ImageSource for Downloader {
    fn check(&self, object: &[u8]) -> Result<(), String> {
        let checked = BACKUP.attempt(|| {
            let (address, bucket) = self.open(object)?;
            let pin = (address.url.clone(), address.pin_key());
            let is_image = matches!(address.source, Source::Chunk { .. });
            // An image's pin is the same for every restore.
            if is_image || *lock(&self.checked) != pin {
                ensure!(
                    bucket.get(&pin.1)?.is_some(),
                    "{bucket} is not the same store on this node"
                );
                bucket.check_keys(address.volume())?;
            }
            lock(&self.renewed).insert(pin.1.clone(), Instant::now());
            *lock(&self.checked) = pin;
            Ok(())
        });
        checked.map_err(|error| format!("{error:#}"))
    }

    fn fetch(&self, object: &[u8]) -> Result<Vec<(PageKey, Bytes)>, String> {
        self.pages(object, None)
    }

    fn fetch_with_redo(
        &self,
        object: &[u8],
        redo: &dyn types::Engine,
    ) -> Result<Vec<(PageKey, Bytes)>, String> {
        self.pages(object, Some(redo))
    }
}
