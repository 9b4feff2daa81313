//! Reading a range of pages in key order.

use std::sync::Arc;

use bytes::Bytes;
use types::{Lsn, PageKey, SegmentId};

use crate::error::StoreError;
use crate::pages::bad::after;
use crate::pages::{Cursor, Layers};
use crate::segment::Segment;
use crate::store::{ScanPage, Store};

impl Store {
    /// Pages that exist in `from..to`, in key order, up to about `bytes_max`, and the first key not
    /// looked at (`None` at the end of the range).
    ///
    /// # Errors
    /// Forgotten, damaged, or no such segment.
    pub fn scan(
        &self,
        segment: SegmentId,
        from: &PageKey,
        to: &PageKey,
        read_point: Lsn,
        bytes_max: usize,
    ) -> Result<ScanPage, StoreError> {
        self.pages_between(segment, (from, to), read_point, bytes_max)
    }

    pub(crate) fn pages_between(
        &self,
        id: SegmentId,
        (from, to): (&PageKey, &PageKey),
        read_point: Lsn,
        bytes_max: usize,
    ) -> Result<ScanPage, StoreError> {
        let segment = self.segment(id)?;
        let mut keys = ScanKeys::new(self, &segment, from, *to, read_point)?;
        let mut out: Vec<(PageKey, Lsn, Bytes)> = Vec::new();
        let mut bytes = 0;
        loop {
            let last = out.last().map(|(key, _, _)| after(key));
            let key = match (keys.next(), last) {
                (Ok(Some(key)), _) => key,
                (Ok(None), _) => return Ok((out, (keys.to < *to).then_some(keys.to))),
                // Whoever asks goes on from here with another member.
                (Err(StoreError::Damaged { .. }), Some(last)) => return Ok((out, Some(last))),
                (Err(error), _) => return Err(error),
            };
            if bytes >= bytes_max && !out.is_empty() {
                return Ok((out, Some(key)));
            }
            match self.page(&segment, &key, read_point) {
                Ok(Some((version, page))) => {
                    bytes += page.len() + PageKey::SIZE + 16;
                    out.push((key, version, page));
                }
                Ok(None) => {}
                Err(StoreError::Damaged { .. }) if !out.is_empty() => return Ok((out, Some(key))),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Keys that may exist in a range, ascending, from memory and all files as they were at one moment: a
/// flush meanwhile moves pages from the one to the other.
struct ScanKeys {
    cursors: Vec<Cursor>,
    /// Descending, to take from the end.
    memory: Vec<PageKey>,
    to: PageKey,
}

impl ScanKeys {
    fn new(
        store: &Store,
        segment: &Segment,
        from: &PageKey,
        to: PageKey,
        read_point: Lsn,
    ) -> Result<ScanKeys, StoreError> {
        let (files, mut memory) = {
            let index = segment.read();
            index.check_horizon(read_point)?;
            (Arc::clone(&index.files), index.keys(*from..to))
        };
        let to = store.scan_image(segment.id, &files, *from..to, &mut memory)?;
        memory.sort_unstable_by(|a, b| b.cmp(a));
        let files = Layers::of(&files).in_range(from, &to);
        let wanted =
            files.into_iter().filter(|file| file.meta.low < read_point && !file.meta.is_stub());
        let cursors = wanted.map(|file| Cursor::new(file, from));
        let cursors = cursors.collect::<Result<Vec<_>, _>>()?;
        Ok(ScanKeys { cursors, memory, to })
    }

    fn next(&mut self) -> Result<Option<PageKey>, StoreError> {
        let mut next = self.memory.last().copied();
        for cursor in &mut self.cursors {
            let key = cursor.peek()?.filter(|key| *key < self.to);
            next = [next, key].into_iter().flatten().min();
        }
        let Some(key) = next else { return Ok(None) };
        while self.memory.pop_if(|known| *known == key).is_some() {}
        for cursor in &mut self.cursors {
            cursor.skip(&key)?;
        }
        Ok(Some(key))
    }
}
