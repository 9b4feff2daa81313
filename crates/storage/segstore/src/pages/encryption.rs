//! Creating and unsealing the keys of page files, and passing them to a peer that copies a segment.

use encryption::Key;
use env::DiskError;

use super::block::{Binding, Layout};
use super::file_key::FileKey;
use super::format::Format;
use super::meta::FileMeta;
use crate::codec::{self, Malformed, Reader};
use crate::error::StoreError;
use crate::keys::{Keys, Table, unwrap_table, wrap_table};
use crate::sync::lock;

/// Begins an exported manifest that has the volume keys of its files in front.
const EXPORT_MAGIC: [u8; 8] = *b"6fEXP\0\0\x05";
const EXPORT_CONTEXT: &[u8] = b"export";

/// The volume keys that came with a peer's manifest.
#[derive(Default)]
pub(crate) struct PeerKeys(Table);

impl Keys {
    /// The format of a new file.
    pub(crate) fn new_format(&self, binding: Binding) -> Result<Format, DiskError> {
        let volume =
            self.encrypts().then(|| self.for_writing(binding.segment.volume)).transpose()?;
        let key = volume.map(|volume| FileKey::seal(Key::generate(), volume, binding));
        Ok(Format { binding, layout: Layout::V5, key })
    }

    /// The format of a file that a manifest of this store names.
    pub(crate) fn format_of(&self, meta: &FileMeta) -> Result<Format, StoreError> {
        let (binding, volume) = (meta.binding(), meta.origin.volume);
        let open = |sealed| {
            let key = self.get(volume).and_then(|key| FileKey::open(sealed, key, binding));
            key.ok_or_else(|| self.do_not_fit(volume))
        };
        Ok(Format { binding, layout: meta.layout, key: meta.key.map(open).transpose()? })
    }

    /// Puts the keys that a peer needs for `files` in front of their manifest, wrapped by the master keys.
    pub(crate) fn attach(&self, files: &[FileMeta], manifest: Vec<u8>) -> Vec<u8> {
        let mut table = self.snapshot();
        table.retain(|volume, _| {
            files.iter().any(|f| f.key.is_some() && f.origin.volume == *volume)
        });
        let Some(saved) = self.saved.as_ref().filter(|_| !table.is_empty()) else {
            return manifest;
        };
        let mut out = EXPORT_MAGIC.to_vec();
        codec::put_bytes(&mut out, &wrap_table(&lock(saved).masters, EXPORT_CONTEXT, &table));
        out.extend(manifest);
        out
    }

    /// Reverses [`Keys::attach`] on the receiving node.
    pub(crate) fn detach<'a>(&self, export: &'a [u8]) -> Result<(PeerKeys, &'a [u8]), StoreError> {
        let Some(rest) = export.strip_prefix(&EXPORT_MAGIC) else {
            return Ok((PeerKeys::default(), export));
        };
        let unusable = |why: &dyn std::fmt::Display| {
            StoreError::Invalid(format!("cannot use the peer's copy of the segment: {why}"))
        };
        let mut reader = Reader::new(rest);
        let wrapped = reader.bytes().map_err(|Malformed(why)| unusable(&why))?;
        let masters = self.saved.as_ref().map(|saved| lock(saved).masters.clone());
        let table = unwrap_table(masters.as_ref(), EXPORT_CONTEXT, wrapped);
        Ok((PeerKeys(table.map_err(|error| unusable(&error))?), &rest[reader.at..]))
    }

    /// Seals the key of a peer's file for this store, in `meta` too.
    pub(crate) fn adopt(&self, peer: &PeerKeys, meta: &mut FileMeta) -> Result<Format, StoreError> {
        let (binding, volume) = (meta.binding(), meta.origin.volume);
        let lacking =
            || StoreError::Invalid("the peer sent no key for one of its files".to_owned());
        let open = |sealed| {
            let key =
                peer.0.get(&volume).and_then(|key| FileKey::open(sealed, key.clone(), binding));
            key.map(|theirs| theirs.key).ok_or_else(lacking)
        };
        self.adopt_key(meta.key.map(open).transpose()?, meta)
    }

    /// Seals a file's key for this store, in `meta` too.
    pub(crate) fn adopt_key(
        &self,
        key: Option<Key>,
        meta: &mut FileMeta,
    ) -> Result<Format, StoreError> {
        let (binding, volume) = (meta.binding(), meta.origin.volume);
        let seal = |key| -> Result<FileKey, StoreError> {
            let ours = self.ensure(volume)?.ok_or_else(|| self.do_not_fit(volume))?;
            Ok(FileKey::seal(key, ours, binding))
        };
        let key = key.map(seal).transpose()?;
        meta.key = key.as_ref().map(|key| key.sealed);
        Ok(Format { binding, layout: meta.layout, key })
    }
}
