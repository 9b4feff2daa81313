//! Reading a range of pages in key order.

use std::sync::Arc;

use bytes::Bytes;
use types::{Lsn, PageKey, SegmentId};

use crate::error::StoreError;
use crate::pages::bad::after;
use crate::pages::{Cursor, Layers, PageFile};
use crate::segment::Segment;
use crate::store::{ScanPage, Store};

/// What a key counts for that turns out to have no page. Finding that out takes as long as reading a small one.
const ABSENT_KEY_BYTES: usize = 256;

impl Store {
    /// Pages that exist in `from..to`, in key order, up to about `bytes_max`, and the first key not
    /// looked at (`None` at the end of the range). Among many deleted pages it may end before it has found any.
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
        let error = loop {
            let key = match keys.next() {
                Ok(Some(key)) => key,
                Ok(None) => return Ok((out, (keys.to < *to).then_some(keys.to))),
                Err(error) => break error,
            };
            if bytes >= bytes_max.max(1) {
                return Ok((out, Some(key)));
            }
            match self.page(&segment, &key, read_point) {
                Ok(Some((version, page))) => {
                    bytes += page.len() + PageKey::SIZE + 16;
                    out.push((key, version, page));
                }
                Ok(None) => bytes += ABSENT_KEY_BYTES,
                Err(error) => break error,
            }
            keys.reached = after(&key);
        };
        // The requester goes on from here: with another member, or after a fetch for that key.
        let goes_on = match error {
            StoreError::Damaged { .. } => !out.is_empty(),
            _ => error.is_not_downloaded() && keys.reached > *from,
        };
        if goes_on { Ok((out, Some(keys.reached).filter(|next| next < to))) } else { Err(error) }
    }
}

/// Keys that may exist in a range, ascending, from memory and all files as they were at one moment: a
/// flush meanwhile moves pages from the one to the other.
struct ScanKeys {
    delta_layers: Vec<Cursor>,
    /// The base file that is being read, and those after it, descending.
    base: Option<Cursor>,
    later: Vec<Arc<PageFile>>,
    /// Descending, to take from the end.
    memory: Vec<PageKey>,
    /// Every key below this has been given.
    reached: PageKey,
    /// The key given last.
    given: Option<PageKey>,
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
        let (later, above): (Vec<_>, Vec<_>) =
            wanted.rev().partition(|file| file.meta.from.is_some());
        let delta_layers =
            above.into_iter().map(|file| Cursor::new(file, from)).collect::<Result<_, _>>()?;
        Ok(ScanKeys { delta_layers, base: None, later, memory, reached: *from, given: None, to })
    }

    fn next(&mut self) -> Result<Option<PageKey>, StoreError> {
        if let Some(key) = self.given.take() {
            while self.memory.pop_if(|known| *known == key).is_some() {}
            self.delta_layers
                .iter_mut()
                .chain(&mut self.base)
                .try_for_each(|cursor| cursor.skip(&key))?;
        }
        loop {
            let mut next = self.memory.last().copied();
            for cursor in self.delta_layers.iter_mut().chain(&mut self.base) {
                let key = cursor.peek()?.filter(|key| *key < self.to);
                next = [next, key].into_iter().flatten().min();
            }
            let is_due = |file: &mut Arc<PageFile>| next.is_none() || file.meta.from <= next;
            let Some(file) = self.later.pop_if(is_due) else {
                (self.reached, self.given) = (next.unwrap_or(self.reached), next);
                return Ok(next);
            };
            self.reached = file.meta.from.map_or(self.reached, |from| from.max(self.reached));
            self.base = Some(Cursor::new(file, &self.reached)?);
        }
    }
}
