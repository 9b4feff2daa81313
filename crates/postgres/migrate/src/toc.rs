//! The table of contents of a `pg_dump` archive, as `pg_restore --list --verbose` prints it. Pure.
//!
//! ```text
//! 3179; 1259 16401 INDEX public orders_day app     number; catalog, object id, and a description
//! ;   depends on: 214 215
//! ```

use std::collections::{BTreeMap, BTreeSet};

/// One thing that `pg_restore` can restore.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    pub number: u32,
    /// The object id of the catalog that has the object, and its own. Both are zero for a comment or a grant.
    pub object: (u32, u32),
    pub dependencies: Vec<u32>,
}

/// The entries in their order. Lines of any other form are skipped; `pg_restore` replaces line breaks in names.
#[must_use]
pub fn parse(listing: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for line in listing.split('\n') {
        if let Some((numbers, last)) = line.strip_prefix(";\tdepends on:").zip(entries.last_mut()) {
            last.dependencies
                .extend(numbers.split_whitespace().filter_map(|number| number.parse::<u32>().ok()));
        } else {
            entries.extend(entry(line));
        }
    }
    entries
}

fn entry(line: &str) -> Option<Entry> {
    let (number, rest) = line.split_once("; ")?;
    let mut ids = rest.split(' ').map(str::parse);
    Some(Entry {
        number: number.parse().ok()?,
        object: (ids.next()?.ok()?, ids.next()?.ok()?),
        dependencies: Vec::new(),
    })
}

/// The numbers of the entries that `is_root` accepts, and of those that depend on them and that `follows` accepts.
pub fn with_dependents(
    entries: &[Entry],
    is_root: impl Fn(&Entry) -> bool,
    follows: impl Fn(&Entry) -> bool,
) -> BTreeSet<u32> {
    let mut dependents: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| follows(entry)) {
        entry
            .dependencies
            .iter()
            .for_each(|on| dependents.entry(*on).or_default().push(entry.number));
    }
    let mut found = BTreeSet::new();
    let mut pending: Vec<u32> =
        entries.iter().filter(|entry| is_root(entry)).map(|entry| entry.number).collect();
    while let Some(number) = pending.pop() {
        if found.insert(number) {
            pending.extend(dependents.get(&number).into_iter().flatten());
        }
    }
    found
}
