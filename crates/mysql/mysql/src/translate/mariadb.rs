//! MariaDB's redo. A tablespace's path changes in the record that announces the change, so the catalog at any durable
//! point has the files that InnoDB's own recovery would have produced.

use anyhow::{Context as _, ensure};
use innodb::body::Body;
use innodb::keys::Key;
use innodb::log::{FileChange, Mtrs, PageId, Record, Records};
use innodb::page;
use wire::Change;

use super::Translator;
use crate::catalog::{Catalog, is_inside};

impl Translator {
    pub(super) fn mariadb_redo(
        &mut self,
        catalog: &mut Catalog,
        start_lsn: u64,
        bytes: &[u8],
    ) -> anyhow::Result<()> {
        // A commit that the binary log does not have is known only by the write of its redo.
        let (may_commit, mut taken) = (!catalog.has_binlog() || !self.activity.is_quiet(), 0);
        for mtr in Mtrs::new(bytes) {
            taken = mtr.end;
            let end_lsn = start_lsn + taken as u64;
            self.redo(catalog, (mtr.records, end_lsn), may_commit && taken == bytes.len())
                .with_context(|| format!("in the mini-transaction before LSN {end_lsn}"))?;
        }
        ensure!(taken == bytes.len(), "the redo after LSN {start_lsn} is damaged");
        Ok(())
    }

    fn redo(
        &mut self,
        catalog: &mut Catalog,
        (records, end_lsn): (&[u8], u64),
        may_commit: bool,
    ) -> anyhow::Result<()> {
        let (mut pages, mut changes_files) = (Vec::new(), false);
        for record in Records::new(records) {
            match record? {
                Record::Page(id, _) if pages.last() != Some(&id) => pages.push(id),
                Record::Page(..) | Record::Checkpoint => {}
                Record::File(space, change) => {
                    changes_files = true;
                    self.change_space(catalog, space, change, records)?;
                }
            }
        }
        pages.sort_unstable();
        pages.dedup();
        for id in pages {
            self.change_page(catalog, id, Change::Apply(Key::Page(id).encode()));
        }
        self.innodb_lsn = end_lsn;
        self.finish(Body::Redo { end_lsn, records }, changes_files || may_commit);
        Ok(())
    }

    /// A path outside the data directory is ignored: the preload library makes that operation fail.
    fn change_space(
        &mut self,
        catalog: &mut Catalog,
        space: u32,
        change: FileChange<'_>,
        records: &[u8],
    ) -> anyhow::Result<()> {
        fn relative(path: &[u8]) -> Option<&[u8]> {
            path.strip_prefix(b"./").filter(|path| is_inside(path))
        }
        match change {
            FileChange::Create(path) => {
                let mut first = Vec::new();
                page::apply(PageId { space, page: 0 }, &mut first, records, 0)?;
                page::space_pages(&first)
                    .with_context(|| format!("cannot create {}", path.escape_ascii()))?;
                relative(path).into_iter().for_each(|path| self.add_space(catalog, space, path));
            }
            FileChange::Rename(path) => {
                let Some(path) = relative(path) else { return Ok(()) };
                // A rollback renames over an orphan; in all other cases InnoDB has checked that the path is free.
                let others =
                    catalog.spaces.iter().filter(|(id, of)| **id != space && of.path == path);
                for other in others.map(|(id, _)| *id).collect::<Vec<_>>() {
                    self.drop_space(catalog, other);
                }
                self.move_space(catalog, space, path);
            }
            FileChange::Delete => self.drop_space(catalog, space),
        }
        Ok(())
    }
}
