//! Compares the snapshot records with what the backup has (rule A8). It reads and writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use admin::records::snapshots::{Snapshot, Status};
use types::VolumeId;

use crate::Time;

/// A snapshot in the backup.
pub(super) struct Found<'a> {
    pub volume: VolumeId,
    pub cluster: &'a str,
    pub name: &'a str,
    pub key: &'a str,
    pub time: Time,
}

/// The backups that could be read.
pub(super) struct Listing<'a> {
    /// When each volume's backup began.
    pub began: BTreeMap<VolumeId, Time>,
    pub found: Vec<Found<'a>>,
}

impl Found<'_> {
    fn has_key_of(&self, record: &Snapshot) -> bool {
        self.volume == record.volume && self.key == record.backup_name
    }

    /// The first of these that is free is used. Only the API's own snapshot gets a bare name, so that no identifier passes
    /// to another cluster. The later forms tell apart volumes of one name, and names that differ only in case.
    fn identifiers(&self) -> impl Iterator<Item = String> {
        let Found { volume, cluster, name, key, time } = self;
        let own = (name != key).then(|| (*name).to_owned());
        let qualified = [
            format!("{cluster}.{name}"),
            format!("{volume}.{name}"),
            format!("{volume}-{}.{name}", time.0),
        ];
        own.into_iter().chain(qualified).map(|identifier| identifier.to_ascii_lowercase())
    }
}

impl<'a> Listing<'a> {
    /// Whether the snapshot is gone, for a record that was read before the backup.
    pub fn is_deleted(&self, record: &Snapshot) -> bool {
        let is_gone = match self.found.iter().find(|found| found.has_key_of(record)) {
            Some(found) => found.time != record.time,
            // A snapshot from before the backup began is in the bucket that the backup has moved from.
            None => self.began.get(&record.volume).is_some_and(|began| *began <= record.time),
        };
        record.status == Status::Available && is_gone
    }

    /// Whether the snapshot cannot be restored from this location, but may still be at another.
    pub fn is_missing(&self, record: &Snapshot) -> bool {
        let is_found = self.found.iter().any(|found| found.has_key_of(record));
        // A backend that cannot list snapshots reports no backups at all.
        let is_listed = !self.began.is_empty();
        record.status == Status::Available && is_listed && !is_found && !self.is_deleted(record)
    }

    /// The snapshots that need a record, with their identifiers. `before` was read before the backup, `now` after it.
    pub fn missing(&self, before: &[&Snapshot], now: &[&Snapshot]) -> Vec<(String, &Found<'a>)> {
        // A record that has gone meanwhile was deleted through the API, perhaps after the backup was read.
        let known: Vec<_> = before.iter().filter(|old| !self.is_deleted(old)).chain(now).collect();
        let is_new = |found: &&Found<'_>| !known.iter().any(|record| found.has_key_of(record));
        let mut new: Vec<_> = self.found.iter().filter(is_new).collect();
        // Oldest first, so that a recovery gives them what they got one by one.
        new.sort_by_key(|found| found.time);
        let mut taken: BTreeSet<String> = now.iter().map(|record| record.name.clone()).collect();
        let named = new.into_iter().filter_map(|found| {
            let free = found.identifiers().find(|name| taken.insert(name.clone()));
            Some((free?, found))
        });
        named.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::snapshot_names::example;

    fn found(volume: u8, key: &str, time: i64) -> Found<'_> {
        let volume = VolumeId(volume.into());
        Found { volume, cluster: "main", name: "s", key, time: Time(time) }
    }

    fn listing(began: i64, found: Vec<Found<'_>>) -> Listing<'_> {
        Listing { began: BTreeMap::from([(VolumeId(1), Time(began))]), found }
    }

    fn identifiers(found: Vec<Found<'_>>) -> Vec<String> {
        listing(0, found).missing(&[], &[]).into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn a_record_is_deleted_only_if_its_own_backup_shows_that() {
        let record = example("s", "s", 10);
        assert!(listing(5, vec![]).is_deleted(&record));
        assert!(listing(5, vec![found(2, "s", 10)]).is_deleted(&record));
        assert!(!listing(5, vec![found(1, "s", 10)]).is_deleted(&record));
        assert!(!listing(15, vec![]).is_deleted(&record), "the backup has moved");
        let unreadable = Listing { began: BTreeMap::new(), found: vec![] };
        assert!(!unreadable.is_deleted(&record));
        assert!(listing(15, vec![]).is_missing(&record) && !unreadable.is_missing(&record));
        assert!(!listing(5, vec![found(1, "s", 10)]).is_missing(&record));
        assert!(!listing(5, vec![]).is_deleted(&Snapshot { status: Status::Creating, ..record }));
    }

    #[test]
    fn a_later_snapshot_of_the_same_key_replaces_the_record() {
        let record = example("s", "s", 10);
        for began in [5, 15] {
            let listing = listing(began, vec![found(1, "s", 20)]);
            assert!(listing.is_deleted(&record));
            assert_eq!(listing.missing(&[&record], &[])[0].0, "main.s");
        }
    }

    #[test]
    fn an_identifier_does_not_depend_on_other_clusters_snapshots() {
        let of_two = || Found { cluster: "two", ..found(2, "s", 20) };
        assert_eq!(identifiers(vec![found(1, "s", 10), of_two()]), ["main.s", "two.s"]);
        assert_eq!(identifiers(vec![of_two()]), ["two.s"]);
        assert_eq!(identifiers(vec![of_two(), found(1, "s._abc123", 30)]), ["two.s", "s"]);
    }

    #[test]
    fn later_snapshots_of_one_cluster_and_name_get_their_volumes_id() {
        let upper = Found { name: "S", ..found(2, "S", 30) };
        let id = VolumeId(2);
        assert_eq!(
            identifiers(vec![upper, found(2, "s", 20), found(1, "s", 10)]),
            ["main.s".to_owned(), format!("{id}.s"), format!("{id}-30.s")]
        );
    }

    #[test]
    fn a_snapshot_gets_no_second_record() {
        let (listing, record) = (listing(0, vec![found(1, "s", 10)]), example("main.s", "s", 10));
        assert!(listing.missing(&[], &[&record]).is_empty(), "another server has made one");
        assert!(listing.missing(&[&record], &[]).is_empty(), "it has just been deleted");
        assert_eq!(listing.missing(&[], &[&example("s", "other", 10)])[0].0, "main.s");
    }
}
