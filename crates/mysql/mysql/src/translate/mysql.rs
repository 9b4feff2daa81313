//! MySQL's redo, page images and counters. The catalog follows the server's file operations themselves, because MySQL
//! repairs what a crash has left of them from its own log of DDL.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use innodb::body::Body;
use innodb::keys::{self, Key};
use innodb::log::PageId;
use innodb::mysql::body;
use innodb::mysql::log::{Mtrs, Operation, Position, Record, Records};
use mysql_seam::images::MysqlEvent;
use wire::Change;

use super::Translator;
use crate::catalog::{Catalog, FIRST_GROUP, UNNAMED};

impl Translator {
    pub(super) fn mysql_redo(
        &mut self,
        catalog: &mut Catalog,
        start: u64,
        bytes: &[u8],
    ) -> anyhow::Result<()> {
        let (start, mut mtrs, mut counted) = (Position(start), Vec::new(), BTreeSet::new());
        let end = start.plus(bytes.len());
        for mtr in Mtrs::new(start, bytes) {
            let (mtr, mut pages, mut new_pages) = (mtr?, Vec::new(), Vec::new());
            for record in Records::new(mtr.records) {
                match record.with_context(|| {
                    format!("in the mini-transaction before LSN {}", mtr.end.lsn())
                })? {
                    Record::Page(id, operation) => {
                        new_pages.extend((operation == Operation::Init).then_some(id));
                        pages.extend((pages.last() != Some(&id)).then_some(id));
                    }
                    Record::Counter(counter) => {
                        let (counters, logged) = catalog.counters.entry(counter.table).or_default();
                        counted.extend(counters.add(counter).then_some(counter.table));
                        *logged = mtr.end;
                    }
                    _ => {}
                }
            }
            mtrs.push((mtr, pages, new_pages));
        }
        ensure!(
            mtrs.last().is_some_and(|(mtr, ..)| mtr.end == end),
            "the redo after LSN {} is damaged",
            start.lsn()
        );

        // They join the first record, so no durable point has a row without its counter. One that is ahead does no harm.
        for table in counted {
            let put =
                Change::Put(keys::counters(table), catalog.counters[&table].0.encode(table).into());
            self.draft.entry(FIRST_GROUP).or_default().push(put);
        }
        // Only the write of its redo shows a commit that the binary log does not have.
        let last_with_pages = mtrs.iter().rposition(|(_, pages, _)| !pages.is_empty());
        for (index, (mtr, mut pages, new_pages)) in mtrs.into_iter().enumerate() {
            new_pages.into_iter().for_each(|id| self.begin_page(catalog, id));
            pages.sort_unstable();
            pages.dedup();
            for id in pages {
                self.change_page(catalog, id, Change::Apply(Key::Page(id).encode()));
            }
            self.innodb_lsn = self.innodb_lsn.max(mtr.end.lsn());
            self.finish_with(
                |time| body::encode(mtr.end.lsn(), mtr.records, time),
                Some(index) == last_with_pages,
            );
        }
        Ok(())
    }

    pub fn mysql_event(
        &mut self,
        catalog: &mut Catalog,
        event: MysqlEvent<'_>,
    ) -> anyhow::Result<()> {
        match event {
            MysqlEvent::Image { id, content, new_path } => {
                if !new_path.is_empty() {
                    self.name_space(catalog, id, new_path)?;
                }
                self.put_page(catalog, id, content);
            }
            MysqlEvent::Checkpoint(at) => {
                for (table, _) in
                    catalog.counters.extract_if(.., |_, (_, logged)| *logged <= Position(at))
                {
                    self.delete(FIRST_GROUP, keys::counters(table)..keys::counters(table + 1));
                }
                self.finish(Body::Catalog, false);
            }
        }
        Ok(())
    }

    /// An undo tablespace is announced by nothing but the redo of its pages, and its second page comes before its first.
    fn begin_page(&mut self, catalog: &mut Catalog, id: PageId) {
        if !catalog.spaces.contains_key(&id.space) {
            self.add_space(catalog, id.space, UNNAMED);
            self.headless.insert(id.space, None);
        }
        if id.page == 0
            && let Some(path) = self.headless.remove(&id.space).flatten()
        {
            self.move_space(catalog, id.space, &path);
        }
    }

    /// A tablespace gets its path only once it has its first page: from its redo, or from this image.
    fn name_space(
        &mut self,
        catalog: &mut Catalog,
        first_written: PageId,
        path: &[u8],
    ) -> anyhow::Result<()> {
        let is_new = match catalog.spaces.get(&first_written.space) {
            Some(known) => known.path == UNNAMED,
            None => first_written.page == 0,
        };
        ensure!(
            is_new,
            "the new file {} begins with {first_written:?}, which is not new",
            path.escape_ascii()
        );
        match self.headless.get_mut(&first_written.space).filter(|_| first_written.page != 0) {
            Some(later) => *later = Some(path.to_vec()),
            None => self.add_space(catalog, first_written.space, path),
        }
        Ok(())
    }
}
