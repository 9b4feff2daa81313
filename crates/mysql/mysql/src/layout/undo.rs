//! The undo pages that a starting server reads one after another, so that they can be fetched together. Pure. A wrong
//! answer costs only time.

use std::collections::BTreeSet;

use innodb::log::PageId;

/// This page lists the rollback segments: 128 pairs of a tablespace and a header page.
const TRANSACTION_SYSTEM: usize = 5;
const SEGMENTS_AT: usize = 56;
const SEGMENTS: usize = 128;
/// A header has the page of the oldest unpurged transaction, and 1024 slots with the first pages of undo logs.
const OLDEST_AT: usize = 56;
const SLOTS_AT: usize = 72;
const SLOTS: usize = 1024;
/// More are left to the server.
const PAGES_MAX: usize = 1024;

/// Those that lie beyond `first`, the first pages of the system tablespace.
pub fn read_at_start(first: &[Option<Vec<u8>>]) -> Vec<PageId> {
    let link = |page: usize, at: usize| {
        let bytes = first.get(page)?.as_ref()?.get(at..)?.first_chunk()?;
        Some(u32::from_be_bytes(*bytes)).filter(|number| *number != u32::MAX)
    };
    let mut found = BTreeSet::new();
    for header in (0..SEGMENTS).filter_map(|at| link(TRANSACTION_SYSTEM, SEGMENTS_AT + 8 * at + 4))
    {
        let places = (0..SLOTS).map(|slot| SLOTS_AT + 4 * slot).chain([OLDEST_AT]);
        found.extend(places.filter_map(|at| link(header as usize, at)));
    }
    let later = found.into_iter().filter(|page| *page as usize >= first.len());
    later.take(PAGES_MAX).map(|page| PageId { space: 0, page }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_pages_are_found_through_the_rollback_segments() {
        let page = |links: &[(usize, u32)]| {
            let mut page = vec![0xff; innodb::page::PAGE_BYTES];
            for (at, to) in links {
                page[*at..][..4].copy_from_slice(&to.to_be_bytes());
            }
            Some(page)
        };
        let mut first = vec![None; 8];
        first[5] = page(&[(60, 6), (68, 4000)]);
        first[6] = page(&[(56, 900), (72, 7), (80, 800)]);
        let found: Vec<u32> = read_at_start(&first).iter().map(|id| id.page).collect();
        assert_eq!(found, [800, 900]);
    }
}
