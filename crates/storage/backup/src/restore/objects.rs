//! Reads an image's chunks and log in order, a few at a time, and checks that they fit together.

use std::ops::{ControlFlow, Range};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use types::Span;

use super::Report;
use crate::bucket::{Bucket, read};
use crate::format::FormatError;
use crate::format::chunk::{Chunk, Contents};
use crate::format::index::{Image, Index};
use crate::format::keys::{Folder, Name};
use crate::format::log::LogObject;

/// Objects that are downloaded at once.
const AHEAD: u64 = 8;

/// One image's objects.
#[derive(Clone, Copy)]
pub(super) struct Objects<'a> {
    pub bucket: &'a dyn Bucket,
    pub index: &'a Index,
    pub image: &'a Image,
}

impl Objects<'_> {
    /// Hands `take` each object and its key. A bad object beyond the one at which it breaks does not matter.
    fn each<T: Send>(
        self,
        numbers: Range<u64>,
        name: impl Fn(u64) -> Name + Sync,
        decode: fn(Bytes) -> Result<T, FormatError>,
        (phase, report): (&'static str, Report<'_>),
        mut take: impl FnMut(T, &str) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        let fetch = |number: u64| -> anyhow::Result<(T, String)> {
            let key = name(number).key(self.index.volume);
            let object = read(self.bucket, &key, decode)?;
            let missing = || format!("backup object {}/{key} is missing", self.bucket);
            Ok((object.with_context(missing)?, key))
        };
        for first in numbers.clone().step_by(AHEAD as usize) {
            report(phase, first - numbers.start, numbers.end - numbers.start)?;
            let fetched: Vec<_> = std::thread::scope(|scope| {
                let later = first + 1..numbers.end.min(first.saturating_add(AHEAD));
                let fetch = &fetch;
                let threads: Vec<_> = later.map(|at| scope.spawn(move || fetch(at))).collect();
                let joined = threads.into_iter().map(|thread| {
                    thread.join().unwrap_or_else(|_| Err(anyhow!("a download thread panicked")))
                });
                std::iter::once(fetch(first)).chain(joined).collect()
            });
            for object in fetched {
                let (object, key) = object?;
                if take(object, &key)?.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// The table of contents.
    pub fn contents(self) -> anyhow::Result<Contents> {
        let Image { generation, start, consistent, groups, ref chunks, .. } = *self.image;
        let key = Name { folder: Folder::Chunks, generation, number: chunks.end };
        let (bucket, key) = (self.bucket, key.key(self.index.volume));
        let contents = read(bucket, &key, Contents::decode)?;
        let contents =
            contents.with_context(|| format!("backup object {bucket}/{key} is missing"))?;
        let fits = contents.0.len() as u64 == chunks.end.saturating_sub(chunks.start)
            && contents.0.last().map_or(0, |last| last.group.0 + 1) == groups
            && contents.0.iter().all(|extent| (start..=consistent).contains(&extent.read_point));
        ensure!(fits, "backup object {bucket}/{key} does not fit into its image");
        Ok(contents)
    }

    /// The chunks; they cover every key of every group once. Returns the table of contents.
    pub fn chunks(
        self,
        progress: (&'static str, Report<'_>),
        mut take: impl FnMut(Chunk) -> anyhow::Result<()>,
    ) -> anyhow::Result<Contents> {
        let (generation, contents) = (self.image.generation, self.contents()?);
        let name = |number| Name { folder: Folder::Chunks, generation, number };
        let mut extents = contents.0.iter();
        self.each(self.image.chunks.clone(), name, Chunk::decode, progress, |chunk, key| {
            let fits = extents.next() == Some(&chunk.extent());
            ensure!(fits, "backup object {}/{key} does not fit into its image", self.bucket);
            take(chunk).map(ControlFlow::Continue)
        })?;
        Ok(contents)
    }

    /// The log objects, until `take` breaks; each goes on where the one before ended.
    pub fn log(
        self,
        progress: (&'static str, Report<'_>),
        mut take: impl FnMut(LogObject) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        let mut last = Span { start: self.image.start_record, end: self.image.start };
        let name = |number| self.index.log_name(number);
        self.each(self.image.log.clone(), name, LogObject::decode, progress, |object, key| {
            let bucket = self.bucket;
            ensure!(object.after == last, "backup object {bucket}/{key} does not follow {last}");
            last = object.records.last().map_or(last, |record| record.span);
            take(object)
        })
    }
}
