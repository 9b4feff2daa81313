//! An index page's directory. It divides the list of rows into groups of four to eight, and has one slot for the last
//! row of each group. That row stores the group's size. The first group is the infimum alone, and the last may be small.

use super::TRAILER_AT;
use super::bytes::before;
use super::index::{IndexPage, LAST_INSERT_AT, ROWS_AT, SLOTS_AT};
use crate::error::{Error, Result};

const GROUP_MIN: u8 = 4;
const GROUP_MAX: u8 = 8;

/// A group of rows.
#[derive(Clone, Copy)]
pub(crate) struct Group {
    slot: usize,
    last: usize,
    size: u8,
}

/// Slots grow downwards from the trailer.
fn slot_at(slot: usize) -> Result<usize> {
    before(TRAILER_AT, 2 * (slot + 1))
}

impl IndexPage<'_> {
    /// The lowest byte of the directory.
    pub fn directory_start(&self) -> Result<usize> {
        before(TRAILER_AT, 2 * self.page.short(SLOTS_AT)?)
    }

    fn group(&self, slot: usize) -> Result<Group> {
        let last = self.page.short(slot_at(slot)?)?;
        Ok(Group { slot, last, size: self.group_size(last)? })
    }

    fn store(&mut self, group: Group) -> Result<()> {
        self.page.put_short(slot_at(group.slot)?, group.last)?;
        self.set_group_size(group.last, group.size)
    }

    /// The group that contains a row.
    pub fn group_of(&self, mut row: usize) -> Result<Group> {
        for _ in 0..GROUP_MAX {
            if self.group_size(row)? > 0 {
                break;
            }
            row = self.next(row)?;
        }
        let slots = self.page.short(SLOTS_AT)?;
        let from_last = self.page.get(self.directory_start()?, 2 * slots)?.as_chunks::<2>().0;
        let address = (row as u16).to_be_bytes();
        let slot = from_last.iter().position(|slot| *slot == address).map(|back| slots - 1 - back);
        let group = slot.filter(|slot| *slot > 0).map(|slot| self.group(slot)).transpose()?;
        let group = group.filter(|group| (1..=GROUP_MAX).contains(&group.size));
        group.ok_or(Error::Mismatch("a row is in no directory group"))
    }

    /// The row before this one, and how many rows of its group come before it.
    fn find_in(&self, group: Group, row: usize) -> Result<(usize, u8)> {
        let mut previous = self.group(group.slot - 1)?.last;
        for earlier in 0..group.size {
            match self.next(previous)? {
                next if next == row => return Ok((previous, earlier)),
                next => previous = next,
            }
        }
        Err(Error::Mismatch("a row is not in the list of its page"))
    }

    /// The row that links to this one.
    pub fn previous(&self, row: usize) -> Result<usize> {
        Ok(self.find_in(self.group_of(row)?, row)?.0)
    }

    /// Ends the list and the directory before this row. Nothing is wiped.
    pub fn end_before(&mut self, row: usize) -> Result<()> {
        let group = self.group_of(row)?;
        let (previous, earlier) = self.find_in(group, row)?;
        self.link(previous, self.supremum())?;
        self.store(Group { slot: group.slot, last: self.supremum(), size: earlier + 1 })?;
        self.page.put_short(SLOTS_AT, group.slot + 1)
    }

    /// Links a new row between two others, of which the second is in `group`.
    pub fn enlist(&mut self, row: usize, previous: usize, next: usize, group: Group) -> Result<()> {
        self.link(row, next)?;
        self.link(previous, row)?;
        self.note_direction(previous, next)?;
        self.page.put_short(LAST_INSERT_AT, row)?;
        self.page.add(ROWS_AT, 1)?;
        self.grow(group)
    }

    /// Accounts for a row that was linked into `group`. A group that is too large gives its first rows to a new one.
    fn grow(&mut self, group: Group) -> Result<()> {
        if group.size < GROUP_MAX {
            return self.store(Group { size: group.size + 1, ..group });
        }
        let previous = self.group(group.slot - 1)?.last;
        let middle = (0..GROUP_MIN).try_fold(previous, |row, _| self.next(row))?;
        let start = self.directory_start()?;
        self.page.copy(start, before(start, 2)?, before(slot_at(group.slot)?, start)?)?;
        self.page.add(SLOTS_AT, 1)?;
        self.store(Group { slot: group.slot, last: middle, size: GROUP_MIN })?;
        self.store(Group {
            slot: group.slot + 1,
            last: group.last,
            size: GROUP_MAX + 1 - GROUP_MIN,
        })
    }

    /// Takes `row`, which follows `previous`, out of the count of its group, and returns the group.
    pub fn leave(&mut self, row: usize, previous: usize) -> Result<Group> {
        let group = self.group_of(row)?;
        let last = if group.last == row { previous } else { group.last };
        let group = Group { last, size: group.size - 1, ..group };
        self.store(group).map(|()| group)
    }

    /// A group that is too small takes a row from the next one, or joins it if that has none to spare.
    pub fn refill(&mut self, group: Group) -> Result<()> {
        if group.size >= GROUP_MIN || group.slot + 1 == self.page.short(SLOTS_AT)? {
            return Ok(());
        }
        let next = self.group(group.slot + 1)?;
        self.set_group_size(group.last, 0)?;
        if next.size > GROUP_MIN {
            self.store(Group { last: self.next(group.last)?, size: GROUP_MIN, ..group })?;
            return self.store(Group { size: next.size - 1, ..next });
        }
        self.store(Group { size: next.size + GROUP_MIN - 1, ..next })?;
        let start = self.directory_start()?;
        self.page.copy(start, start + 2, before(slot_at(group.slot)?, start)?)?;
        self.page.put_short(start, 0)?;
        self.page.add(SLOTS_AT, -1)
    }
}
