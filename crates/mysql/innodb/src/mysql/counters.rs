//! A table's values that exist only in redo until the server's next checkpoint (rule I8): its auto-increment counter,
//! and the indexes that were found corrupt. Without them, a server would use a deleted row's number again.

use std::collections::BTreeSet;

use super::log::{
    AUTO_INCREMENT, CORRUPT_INDEXES, COUNTER, Counter, CounterValue, SINGLE, put_long,
};

/// What the records about one table add up to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The highest version, and the highest value of that version.
    auto_increment: Option<(u64, u64)>,
    corrupt_indexes: BTreeSet<[u8; 12]>,
}

impl Counters {
    /// Takes a record, in any order, and returns whether it has changed anything.
    pub fn add(&mut self, counter: Counter<'_>) -> bool {
        match counter.value {
            CounterValue::AutoIncrement(value) => {
                let before = self.auto_increment;
                self.auto_increment = before.max(Some((counter.version, value)));
                self.auto_increment != before
            }
            CounterValue::CorruptIndexes(indexes) => {
                let before = self.corrupt_indexes.len();
                self.corrupt_indexes.extend(indexes);
                self.corrupt_indexes.len() != before
            }
        }
    }

    /// Mini-transactions that have the same effect as all those records.
    #[must_use]
    pub fn encode(&self, table: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let begin = |out: &mut Vec<u8>, kind: u8| {
            out.push(SINGLE | COUNTER);
            put_long(out, table);
            put_long(out, self.auto_increment.map_or(0, |(version, _)| version));
            out.push(kind);
        };
        if let Some((_, value)) = self.auto_increment {
            begin(&mut out, AUTO_INCREMENT);
            put_long(&mut out, value);
        }
        for index in &self.corrupt_indexes {
            begin(&mut out, CORRUPT_INDEXES);
            out.push(1);
            out.extend(index);
        }
        out
    }
}
