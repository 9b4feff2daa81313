//! Reads the catalog from the storage nodes, outside the page cache's path.

use std::collections::BTreeMap;

use anyhow::Context as _;
use bytes::Bytes;
use link::Party;
use pgwal::keys::{Key, Slru, catalog_range};
use types::{Lsn, NodeId};
use volume::{NodeReader, ReadAt};
use wire::Message;

use crate::catalog::mirror::Catalog;

/// A [`NodeReader`] that knows PostgreSQL's keys.
#[derive(Debug)]
pub struct PageReader(pub(crate) NodeReader);

impl PageReader {
    /// A reader that knows where the nodes are.
    #[must_use]
    pub fn new(party: Party, addresses: BTreeMap<NodeId, String>) -> PageReader {
        PageReader(NodeReader::new(party, addresses))
    }

    /// [`NodeReader::ask`].
    ///
    /// # Errors
    /// When no member answers.
    pub fn ask(&mut self, readers: &[NodeId], message: &Message) -> anyhow::Result<Message> {
        self.0.ask(readers, message)
    }

    /// [`NodeReader::ask_one`].
    ///
    /// # Errors
    /// When the member does not answer, or refuses.
    pub fn ask_one(&mut self, node: NodeId, message: &Message) -> anyhow::Result<Message> {
        self.0.ask_one(node, message)
    }

    /// Reads the whole catalog, entry by entry with its version, in key order.
    ///
    /// # Errors
    /// When no member can serve it, or `take` fails.
    pub fn scan_catalog(
        &mut self,
        at: &ReadAt,
        take: &mut dyn FnMut(Key, Lsn, Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let scanned = self.0.scan(at, catalog_range(), &mut |key, version, content| {
            let decoded = Key::decode(&key)
                .with_context(|| format!("the catalog has an entry {key} of no known kind"))?;
            take(decoded, version, content)
        });
        scanned.context("cannot read the catalog")
    }
}

/// Reads the catalog into an empty one, as of a position. SLRU pages go to `slru`, the server's counters
/// come back beside it.
///
/// # Errors
/// When no node can serve it, or an entry is damaged.
pub fn read_catalog(
    reader: &mut PageReader,
    at: &ReadAt,
    mut catalog: Catalog,
    slru: &mut dyn FnMut(Slru, u32, &Bytes) -> anyhow::Result<()>,
) -> anyhow::Result<(Catalog, Option<redo::State>)> {
    let mut state = None;
    reader.scan_catalog(at, &mut |key, _version, content| {
        match key {
            Key::State => {
                let decoded = redo::State::decode(&content)
                    .map_err(|fault| anyhow::anyhow!("the server's counters: {fault}"))?;
                state = Some(decoded);
            }
            Key::Slru(area, page) => slru(area, page, &content)?,
            _ => catalog.load(key, &content)?,
        }
        Ok(())
    })?;
    catalog.loaded();
    Ok((catalog, state))
}
