//! Renumbers MySQL's logical clock, from which a replica learns which transactions may run in parallel. Pure.
//!
//! A transaction has a number, and names the last one that must be committed before it. The numbers begin anew in each of
//! the writer's files, and a server takes that for damage inside one file of its stream.

use crate::events::{HEADER_BYTES, KIND_AT};

/// The events that begin a transaction with a GTID, and without one.
pub const GTID: [u8; 2] = [33, 34];
/// The two numbers follow flags (1), the GTID (24) and the kind of clock (1).
const NUMBERS_AT: usize = HEADER_BYTES + 26;

#[derive(Default)]
pub struct Clock {
    /// The writer's file, and what is added to its numbers.
    file: u64,
    shift: u64,
    highest: u64,
}

impl Clock {
    /// Takes the first event of a group from the writer's file with this number.
    pub fn renumber(&mut self, file: u64, event: &mut [u8]) {
        if std::mem::replace(&mut self.file, file) != file {
            self.shift = self.highest;
        }
        let is_gtid = event.get(KIND_AT).is_some_and(|kind| GTID.contains(kind));
        let Some(numbers) = event.get_mut(NUMBERS_AT..NUMBERS_AT + 16).filter(|_| is_gtid) else {
            return;
        };
        for number in numbers.as_chunks_mut().0 {
            let shifted = u64::from_le_bytes(*number).saturating_add(self.shift);
            *number = shifted.to_le_bytes();
            self.highest = self.highest.max(shifted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_waits_for_all_of_the_last_one() {
        let mut clock = Clock::default();
        let event = |after: u64, number: u64| {
            [&[GTID[1]; NUMBERS_AT][..], &after.to_le_bytes(), &number.to_le_bytes()].concat()
        };
        for (file, mut given, expected) in [
            (7, event(40, 41), event(40, 41)),
            (8, event(0, 1), event(41, 42)),
            (8, event(0, 2), event(41, 43)),
        ] {
            clock.renumber(file, &mut given);
            assert_eq!(given, expected);
        }
    }
}
