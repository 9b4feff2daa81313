//! Moves the older entries of an index's tables into objects of their own, so that the index stays small.

use crate::format::id::Kind;
use crate::format::log_table::{LogRef, Page};
use crate::format::root::Root;
use crate::format::save_table::{SavePage, SaveRef};
use crate::layers::objects::{Names, Objects};

/// The task.
pub(super) enum Paging {
    Log(Vec<LogRef>),
    /// A series' recent saves, and each group's last one if a summary is due.
    Saves {
        series: u64,
        entries: Vec<SaveRef>,
        summary: Option<Vec<SaveRef>>,
    },
}

/// Its result.
pub(super) enum Paged {
    Log(Option<Page>),
    Saves { series: u64, entries: usize, pages: Vec<SavePage> },
}

impl Paging {
    /// Returns the bytes that it has uploaded, too.
    pub fn run(self, objects: Objects<'_>, names: &mut Names) -> anyhow::Result<(Paged, u64)> {
        let key = |id| objects.key(Kind::Manifests, id);
        match self {
            Paging::Log(logs) => {
                let id = names.take()?;
                let bytes = objects.put_json(&key(id), &logs)?;
                Ok((Paged::Log(Page::of(id, &logs)), bytes))
            }
            Paging::Saves { series, entries, summary } => {
                let (mut pages, mut bytes) = (Vec::new(), 0);
                let froms = || entries.iter().map(|save| save.from);
                let dropped = entries.iter().map(|save| save.dropped).fold(0, u64::saturating_add);
                let (id, from) = (names.take()?, froms().min().unwrap_or_default());
                bytes += objects.put_json(&key(id), &entries)?;
                pages.push(SavePage { id, from, is_summary: false, dropped });
                if let Some(summary) = summary {
                    let (id, from) = (names.take()?, froms().max().unwrap_or_default());
                    bytes += objects.put_json(&key(id), &summary)?;
                    pages.push(SavePage { id, from, is_summary: true, dropped: 0 });
                }
                Ok((Paged::Saves { series, entries: entries.len(), pages }, bytes))
            }
        }
    }
}

impl Paged {
    /// Puts the pages in the place of their entries.
    pub fn enter(self, root: &mut Root) {
        match self {
            Paged::Log(None) => {}
            Paged::Log(Some(page)) => {
                root.log.recent.retain(|log| !page.numbers.contains(&log.number()));
                root.log.pages.push(page);
            }
            Paged::Saves { series, entries, pages } => {
                let series = root.series.iter_mut().find(|of| of.number == series);
                let Some(table) = series.and_then(|series| series.saves.as_mut()) else { return };
                table.recent.drain(..entries);
                let has_summary = pages.iter().any(|page| page.is_summary);
                table.unsummarized =
                    if has_summary { 0 } else { table.unsummarized + entries as u64 };
                table.pages.extend(pages);
            }
        }
    }
}
