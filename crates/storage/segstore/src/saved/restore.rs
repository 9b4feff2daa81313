//! Seeding a segment with a save, whose files stay remote until they are downloaded (S22, S33).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use types::{Span, VolumeId};
use wire::SegmentSpec;

use super::manifest::SavedManifest;
use crate::error::StoreError;
use crate::pages::{FileMeta, PageFile};
use crate::seed::Seeded;
use crate::segment::NewFiles;
use crate::store::Store;

impl Store {
    /// Creates a segment with the files of a save, of a volume whose last record is `at`. The caller appends the parts
    /// between the two. `addresses[i]` tells [`ImageSource::read_range`](crate::ImageSource::read_range) where file `i`
    /// is. Without addresses the manifest may be empty.
    ///
    /// # Errors
    /// When the manifest is malformed or reaches beyond `at`, only one of store and files is encrypted, or the segment
    /// is not blank.
    #[doc(hidden)]
    pub fn seed_saved(
        &self,
        spec: &SegmentSpec,
        manifest: &[u8],
        addresses: &[Bytes],
        at: Span,
        watermark: u64,
    ) -> Result<Seeded, StoreError> {
        let is_empty = manifest.is_empty() && addresses.is_empty();
        let saved =
            if is_empty { SavedManifest::default() } else { SavedManifest::decode(manifest)? };
        if let Some(why) = self.objection(&saved, addresses, at) {
            return Err(StoreError::Invalid(format!(
                "cannot restore segment {}: {why}",
                spec.segment
            )));
        }
        let mut work = self.work(spec.segment);
        let segment = self.blank(spec)?;
        let volumes: BTreeSet<VolumeId> =
            saved.files.iter().map(|(file, _)| file.origin.volume).collect();
        let _keys = self
            .keys
            .ensure_all(&Vec::from_iter(volumes))
            .map_err(|error| self.replaced(&error))?;
        let mut whole = Vec::new();
        for ((meta, key), address) in saved.files.into_iter().zip(addresses) {
            let mut meta = FileMeta { number: segment.next_file(), ..meta };
            let format = self.keys.adopt_key(key, &mut meta)?;
            let address = Bytes::copy_from_slice(address);
            whole.push(PageFile::remote(&self.descriptors, &segment.dir, format, meta, address));
        }
        let entry = |meta: &FileMeta| Arc::new(whole[meta.number as usize].with_keys_of(meta));
        let files = saved.entries.iter().map(entry).collect();
        let change = NewFiles { files, flushed: saved.flushed, horizon: saved.horizon };
        self.complete(&mut work, &segment, change, at, watermark)
    }

    fn objection(&self, saved: &SavedManifest, addresses: &[Bytes], at: Span) -> Option<String> {
        let (files, encrypts) = (saved.files.len(), self.keys.encrypts());
        if addresses.len() != files || addresses.iter().any(Bytes::is_empty) {
            Some(format!("its save has {files} files, and each needs one address"))
        } else if saved.flushed > at.end {
            Some(format!("its saved files reach beyond LSN {}", at.end))
        } else if saved.files.iter().all(|(_, key)| key.is_some() == encrypts) {
            None
        } else if encrypts {
            Some("its saved files are not encrypted, and this node encrypts; restore it with --eager".to_owned())
        } else {
            Some(
                "its saved files are encrypted, and this node is not; turn encryption on first"
                    .to_owned(),
            )
        }
    }
}
