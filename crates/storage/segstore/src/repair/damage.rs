//! Reports the known damage in a store. Each place is counted once when it is found and once when it is repaired.

use std::collections::{BTreeMap, BTreeSet};

use types::SegmentId;

use crate::store::Store;
use crate::store::counters::DamagedPlace;
use crate::sync::lock;

/// A segment with damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedSegment {
    /// The segment.
    pub segment: SegmentId,
    /// Damaged places: blocks, indexes.
    pub places: u64,
    /// It begins again, not full: its peers rebuild it, and [`Store::begin_mend`] has nothing to do.
    pub lost: bool,
    /// The first of them, for people.
    pub why: String,
}

/// Everything known to be damaged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// Segments.
    pub segments: Vec<DamagedSegment>,
    /// Log files that background work is emptying: which and where.
    pub log: Vec<String>,
}

impl Store {
    /// Everything that is known to be damaged and not yet mended.
    #[must_use]
    pub fn damage(&self) -> Damage {
        self.survey_damage()
    }

    /// Looks at everything that is known to be damaged now, and counts what is new and what is gone.
    pub(crate) fn survey_damage(&self) -> Damage {
        let mut known = lock(&self.known_damage);
        let mut told = Damage::default();
        let mut segments = BTreeMap::new();
        for segment in self.all_segments() {
            let index = segment.read();
            let mut places: BTreeSet<DamagedPlace> =
                index.lost.iter().map(|_| DamagedPlace::Lost).collect();
            for file in index.files.iter() {
                let number = file.meta.number;
                let blocks = file.damaged_places().into_iter();
                places.extend(blocks.map(|offset| DamagedPlace::Block { file: number, offset }));
            }
            if let Some(why) = index.damage() {
                let (lost, count) = (index.lost.is_some(), places.len() as u64);
                told.segments.push(DamagedSegment {
                    segment: segment.id,
                    places: count,
                    lost,
                    why,
                });
            }
            self.counters
                .count(known.segments.get(&segment.id).unwrap_or(&BTreeSet::new()), &places);
            segments.insert(segment.id, places);
        }
        // Of a segment that was dropped nothing is counted any more.
        known.segments = segments;
        let lives = lock(&self.log).damaged();
        let numbers = lives.iter().map(|(life, _)| *life).collect();
        self.counters.count(&known.lives, &numbers);
        known.lives = numbers;
        told.log = lives.into_iter().map(|(_, why)| why).collect();
        told
    }
}
