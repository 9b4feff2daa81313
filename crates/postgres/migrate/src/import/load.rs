//! Turns the files of a data directory into records, piece by piece and in any order of files.
//!
//! The records have only `Put`s, and take the lowest log positions, below the source's own WAL (rule M3).

use anyhow::{Context as _, ensure};
use bytes::{Bytes, BytesMut};
use compute::catalog::changes::{CATALOG, Draft};
use compute::catalog::{Catalog, file, origins};
use input::size;
use pgwal::keys::{Fork, Key, Rel, Slru};
use pgwal::layout::BLOCK_SIZE;
use pgwal::slru::PAGES_PER_SEGMENT;
use pgwal::{ControlFile, Version};
use seam::name::{DEFAULT_TABLESPACE, FileKind, GLOBAL_TABLESPACE, classify};
use types::{Lsn, Span};
use wire::Change;

use super::settings::CustomNames;
use super::target::Target;
use crate::checks;

/// Bytes of pages in one record.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// What a file's catalog entries count for in a record.
const ENTRY_BYTES: usize = 256;
/// Largest file that is stored as one page; a prepared transaction's can be megabytes.
const SMALL_FILE_MAX: u64 = 32 << 20;
/// The cache never evicts a page whose LSN is below this, as it takes it for part of an index being built.
const LSN_MIN: u8 = 2;

/// The file being read.
#[derive(Clone, Copy)]
enum Current {
    Ignored,
    /// With the next block's number.
    Relation(Rel, Fork, u32),
    Slru(Slru, u32),
    Map(u32, u32),
    Prepared(u32),
    Origins,
    Control,
    Configuration,
}

/// See the module's description.
pub(super) struct Loader<'t, 'a> {
    pub target: &'t mut Target<'a>,
    pub catalog: Catalog,
    /// Changes for the next record.
    pub draft: Draft,
    draft_bytes: usize,
    /// Whether pages must have valid checksums. A server checks those of a base backup itself.
    pub verifies: bool,
    /// What the configuration files have.
    pub custom_names: CustomNames,
    path: String,
    current: Current,
    buffer: BytesMut,
    control: Option<Bytes>,
    /// The highest LSN of a page, and that page's file.
    newest: (Lsn, String),
    /// Bytes read so far, and about how many there are.
    done: u64,
    total: u64,
}

impl<'t, 'a> Loader<'t, 'a> {
    pub fn new(
        target: &'t mut Target<'a>,
        mut catalog: Catalog,
        version: Version,
        total: u64,
    ) -> Self {
        let (mut draft, extent) = (Draft::new(), catalog.extent_blocks().to_le_bytes().to_vec());
        catalog.put_file(&mut draft, file::PG_VERSION, format!("{version}\n").into());
        catalog.put_file(&mut draft, file::GEOMETRY, extent.into());
        catalog.create_database(&mut draft, GLOBAL_TABLESPACE, 0);
        Loader {
            target,
            catalog,
            draft,
            draft_bytes: 0,
            verifies: false,
            custom_names: CustomNames::default(),
            path: String::new(),
            current: Current::Ignored,
            buffer: BytesMut::new(),
            control: None,
            newest: Default::default(),
            done: 0,
            total,
        }
    }

    pub fn tablespace(&mut self, oid: u32, location: &[u8]) {
        if !matches!(oid, DEFAULT_TABLESPACE | GLOBAL_TABLESPACE)
            && !self.catalog.tablespaces().contains_key(&oid)
        {
            self.catalog.create_tablespace(&mut self.draft, oid, location);
        }
    }

    /// Begins a file, whose path is relative to the data directory. Returns whether its content is needed.
    pub fn begin(&mut self, path: &str, size: u64) -> anyhow::Result<bool> {
        let path = path.strip_prefix("./").unwrap_or(path);
        path.clone_into(&mut self.path);
        self.current = match classify(path.as_bytes()) {
            FileKind::Relation(name) => {
                let (rel, fork) = compute::cache::source::fork_of(&name);
                let blocks = u32::try_from(size / BLOCK_SIZE as u64)
                    .ok()
                    .filter(|blocks| *blocks <= seam::BLOCKS_PER_SEGMENT);
                let end = blocks.and_then(|blocks| {
                    name.segment.checked_mul(seam::BLOCKS_PER_SEGMENT)?.checked_add(blocks)
                });
                let end =
                    end.with_context(|| format!("{path} is too large for a relation's file"))?;
                self.tablespace(rel.tablespace, b"in place");
                self.catalog.create_fork(&mut self.draft, rel, fork);
                if end > name.first_block() {
                    // The last block first, so that the fork's length is stored once.
                    self.catalog.touch(&mut self.draft, rel, fork, end - 1);
                }
                Current::Relation(rel, fork, name.first_block())
            }
            _ if CustomNames::is_configuration(path) && size <= SMALL_FILE_MAX => {
                Current::Configuration
            }
            _ => self.other_file(path),
        };
        let is_small =
            !matches!(self.current, Current::Ignored | Current::Relation(..) | Current::Slru(..));
        ensure!(
            !is_small || size <= SMALL_FILE_MAX,
            "{path} is larger than {}",
            size::format(SMALL_FILE_MAX)
        );
        Ok(!matches!(self.current, Current::Ignored))
    }

    fn other_file(&mut self, path: &str) -> Current {
        let Some((directory, name)) = path.rsplit_once('/') else { return Current::Ignored };
        let number = u64::from_str_radix(name, 16).ok();
        let slru = Slru::ALL.into_iter().find(|slru| slru.directory() == directory);
        let first_page =
            number.and_then(|segment| u32::try_from(segment).ok()?.checked_mul(PAGES_PER_SEGMENT));
        match (classify(directory.as_bytes()), name) {
            (FileKind::Database { tablespace, database }, "PG_VERSION") => {
                self.catalog.create_database(&mut self.draft, tablespace, database);
                Current::Ignored
            }
            (FileKind::Database { tablespace, database }, "pg_filenode.map") => {
                Current::Map(tablespace, database)
            }
            _ if path == "global/pg_filenode.map" => Current::Map(GLOBAL_TABLESPACE, 0),
            _ if path == "global/pg_control" => Current::Control,
            _ if path == origins::PATH => Current::Origins,
            // From version 17 on, the upper half of the name is the transaction ID's epoch.
            _ if directory == "pg_twophase" => {
                number.map_or(Current::Ignored, |xid| Current::Prepared(xid as u32))
            }
            _ => slru
                .zip(first_page)
                .map_or(Current::Ignored, |(slru, page)| Current::Slru(slru, page)),
        }
    }

    /// Takes the next bytes of the file.
    pub fn data(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.done += bytes.len() as u64;
        if !matches!(self.current, Current::Ignored) {
            self.buffer.extend_from_slice(bytes);
        }
        if self.buffer.len() >= CHUNK_BYTES
            && matches!(self.current, Current::Relation(..) | Current::Slru(..))
        {
            self.pages()?;
            // One allocation for each chunk, which is freed when its record is durable.
            self.buffer.reserve(CHUNK_BYTES + CHUNK_BYTES / 8);
        }
        Ok(())
    }

    /// Ends the file.
    pub fn end(&mut self) -> anyhow::Result<()> {
        if matches!(self.current, Current::Relation(..) | Current::Slru(..)) {
            self.pages()?;
        }
        // A copy, because the catalog keeps it. Of a relation, this is a block that the server was just adding.
        let (content, draft) = (Bytes::copy_from_slice(&self.buffer), &mut self.draft);
        self.draft_bytes += ENTRY_BYTES + content.len();
        self.buffer.clear();
        match std::mem::replace(&mut self.current, Current::Ignored) {
            Current::Map(tablespace, database) => {
                self.catalog.put_map(draft, tablespace, database, content)
            }
            // One that is empty is just being written, and the WAL has it.
            Current::Prepared(xid) if !content.is_empty() => {
                self.catalog.put_prepared(draft, xid, content)
            }
            Current::Configuration => self.custom_names.add_file(&self.path, &content),
            Current::Origins => self.catalog.put_file(draft, file::ORIGINS, content),
            Current::Control => self.control = Some(content),
            _ => {}
        }
        self.write_if_full()
    }

    /// Takes the whole pages off the buffer.
    fn pages(&mut self) -> anyhow::Result<()> {
        while self.buffer.len() >= BLOCK_SIZE {
            let mut page = self.buffer.split_to(BLOCK_SIZE);
            let (group, key) = match self.current {
                Current::Relation(rel, fork, block) => {
                    self.current = Current::Relation(rel, fork, block + 1);
                    if !self.prepare(&mut page, fork, block)? {
                        continue;
                    }
                    (
                        self.catalog.touch(&mut self.draft, rel, fork, block),
                        Key::Block(rel, fork, block),
                    )
                }
                Current::Slru(slru, number) => {
                    self.current = Current::Slru(slru, number.wrapping_add(1));
                    (CATALOG, Key::Slru(slru, number))
                }
                _ => continue,
            };
            self.draft.push(group, Change::Put(key.encode(), page.freeze()));
            self.draft_bytes += BLOCK_SIZE;
            self.write_if_full()?;
        }
        let (done, total) = (self.done, self.total.max(self.done));
        self.target
            .context
            .progress(|| format!("copying: {} of {}", size::format(done), size::format(total)))
    }

    /// Checks a relation's page; false if it is not worth storing. What is not stored reads as zeros.
    fn prepare(&mut self, page: &mut [u8], fork: Fork, block: u32) -> anyhow::Result<bool> {
        static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
        if *page == ZEROS {
            return Ok(false);
        }
        if self.verifies && !pgwal::checksum::verify(page, block) {
            // PostgreSQL, too, takes a damaged page of a free space map for an empty one.
            ensure!(
                fork == Fork::Fsm,
                "block {block} in {} has a wrong checksum; repair the source first",
                self.path
            );
            return Ok(false);
        }
        // An uninitialized page has no LSN, and that of a free space map is never compared.
        if page[14..16] == [0, 0] || fork == Fork::Fsm {
            return Ok(true);
        }
        // The LSN's upper half comes first.
        let lsn = page.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes).rotate_left(32));
        if lsn > self.newest.0.0 {
            self.newest.0 = Lsn(lsn);
            self.newest.1.clone_from(&self.path);
        }
        if fork == Fork::Main && lsn < u64::from(LSN_MIN) {
            page[4] = LSN_MIN; // written under `wal_level = minimal`
        }
        Ok(true)
    }

    /// Refuses pages from beyond the end of the source's WAL. Redo would take later changes for ones that they have already.
    pub fn check_positions(&self, wal_end: Lsn) -> anyhow::Result<()> {
        let (lsn, path) = &self.newest;
        ensure!(
            *lsn <= wal_end,
            "a page in {path} has LSN {lsn}, beyond the end of the source's WAL at {wal_end}; the page is corrupt, or the WAL \
             was reset and must be moved past it with `pg_resetwal -l`"
        );
        Ok(())
    }

    fn write_if_full(&mut self) -> anyhow::Result<()> {
        if self.draft_bytes < CHUNK_BYTES {
            return Ok(());
        }
        let span = self.next_span();
        self.write(span)?;
        self.target.grow(&mut self.catalog)
    }

    /// The lowest positions that are free.
    pub fn next_span(&mut self) -> Span {
        self.target.next_span()
    }

    /// Writes the changes collected as one record.
    pub fn write(&mut self, span: Span) -> anyhow::Result<()> {
        self.draft_bytes = 0;
        self.target.write_changes(std::mem::take(&mut self.draft), span)
    }

    /// After the last file: adds the control file and the server's counters to the changes. The source's WAL begins at
    /// `wal_start`.
    pub fn add_control_file(&mut self, wal_start: Lsn) -> anyhow::Result<ControlFile> {
        let bytes = self.control.take().context("the source has no global/pg_control")?;
        let control =
            ControlFile::decode_any(&bytes).context("cannot read the source's pg_control")?;
        checks::control_file(&control)?;
        ensure!(
            self.next_span().end < wal_start,
            "the source's WAL position, {wal_start}, is too low for its size; raise it with `pg_resetwal -l`"
        );
        self.catalog.put_file(&mut self.draft, file::CONTROL_TEMPLATE, bytes);
        self.catalog.record_architecture(&mut self.draft);
        self.draft.put(Key::State, redo::State::of_control_file(&control).encode());
        self.target.watermark = control.checkpoint_copy.next_xid;
        Ok(control)
    }
}
