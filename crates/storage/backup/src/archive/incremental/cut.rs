//! A cut: sorts the next stretch of the archived log by key, into one run for each group.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use types::GroupId;
use wire::Change;

use super::dense::dense_ranges;
use super::tuning::Tuning;
use crate::format::delta::{Action, Entry};
use crate::format::id::Kind;
use crate::format::log_table::{LogRef, Page, Point};
use crate::format::manifest::{FileRef, Run};
use crate::layers::log::LogKey;
use crate::layers::objects::{Names, Objects};
use crate::layers::runs::RunWriter;

/// The task.
pub(super) struct Cut {
    pub series: u64,
    /// Where the last cut ended.
    pub from: Point,
    /// The next log objects. It leaves out the last ones if the records take too much memory.
    pub keys: Vec<LogKey>,
    /// Small objects that need not be downloaded again.
    pub cached: BTreeMap<String, Bytes>,
    /// Older log objects to move from the index into a page, if any.
    pub page: Vec<LogRef>,
}

/// Its result.
pub(super) struct CutDone {
    pub series: u64,
    pub to: Point,
    pub runs: Vec<(GroupId, Run)>,
    pub page: Option<Page>,
}

impl Cut {
    /// Also returns the bytes that it uploaded.
    pub fn run(
        self,
        objects: Objects<'_>,
        names: &mut Names,
        tuning: Tuning,
    ) -> anyhow::Result<(CutDone, u64)> {
        let mut groups: BTreeMap<GroupId, Vec<Entry>> = BTreeMap::new();
        let (mut to, mut memory) = (self.from, 0);
        let ahead = (u64::MAX, &self.cached);
        objects.read_log((self.from.span(), &self.keys), ahead, |object| {
            (to.watermark, to.next_log) = (to.watermark.max(object.watermark), to.next_log + 1);
            for record in object.records {
                (to.record, to.end) = (record.span.start, record.span.end);
                for (group, changes, body) in record.parts {
                    let entries = groups.entry(group).or_default();
                    memory += body.len();
                    for (order, change) in (0..).zip(changes) {
                        let (key, action) = match change {
                            Change::Apply(key) => (key, Action::Apply(body.clone())),
                            Change::Put(key, content) => {
                                memory += content.len();
                                (key, Action::Put(content))
                            }
                            Change::Delete { from, to } if from < to => (from, Action::Delete(to)),
                            Change::Delete { .. } => continue,
                        };
                        memory += size_of::<Entry>();
                        entries.push(Entry { key, span: record.span, order, action });
                    }
                }
            }
            let is_full = memory as u64 >= tuning.cut_bytes + tuning.cut_bytes / 4;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;

        let (mut writer, mut runs) =
            (RunWriter::new(objects, names, tuning.object_bytes), Vec::new());
        for (group, mut entries) in groups {
            entries.sort_unstable_by_key(Entry::rank);
            let files = write_files(&mut writer, &entries, tuning)?;
            runs.extend((!files.is_empty()).then_some((group, Run { tier: 0, files })));
        }
        let mut uploaded = writer.flush()?;
        let page = Page::of(names.take()?, &self.page);
        if let Some(page) = &page {
            uploaded += objects.put_json(&objects.key(Kind::Manifests, page.id), &self.page)?;
        }
        Ok((CutDone { series: self.series, to, runs, page }, uploaded))
    }
}

/// Writes the dense ranges of these sorted entries, and then the rest.
fn write_files(
    writer: &mut RunWriter<'_, '_>,
    entries: &[Entry],
    tuning: Tuning,
) -> anyhow::Result<Vec<FileRef>> {
    let mut files = Vec::new();
    let mut write = |parts: &[&[Entry]], dense: bool| {
        parts.iter().copied().flatten().try_for_each(|entry| writer.push(entry))?;
        let written = writer.end_run(0)?.into_iter().flat_map(|run| run.files);
        files.extend(written.map(|file| FileRef { dense, ..file }));
        anyhow::Ok(())
    };
    let (mut rest, mut from) = (Vec::new(), 0);
    for range in dense_ranges(entries, tuning.object_bytes as usize) {
        rest.push(&entries[from..range.start]);
        from = range.end;
        write(&[&entries[range]], true)?;
    }
    rest.push(&entries[from..]);
    write(&rest, false)?;
    Ok(files)
}
