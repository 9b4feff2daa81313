//! What backup and restore need to know about PostgreSQL.

use backup::Time;
use bytes::Bytes;
use compute::catalog::file;
use pgwal::effects::XactKind;
use pgwal::keys::Key;
use pgwal::layout::{op, record};
use types::{PageKey, Span};

/// PostgreSQL counts microseconds from the year 2000.
const EPOCH: Time = Time(946_684_800_000_000);
/// A restored copy must not consume the changes that the original's subscriptions wait for.
const NO_SUBSCRIPTIONS: &[u8] = b"max_logical_replication_workers = '0'\n";

pub(crate) fn commit_time(bytes: &[u8]) -> Option<Time> {
    if *bytes.get(record::RMID)? != op::rm::XACT {
        return None;
    }
    let record = pgwal::Record::parse(Span::ZERO, Bytes::copy_from_slice(bytes)).ok()?;
    let xact = pgwal::effects(&record).ok()?.xact.filter(|xact| xact.kind != XactKind::Abort)?;
    Some(Time(EPOCH.0.saturating_add(xact.time)))
}

/// The page that a restore or clone changes: `postgresql.auto.conf`.
pub(crate) fn settings_page() -> PageKey {
    Key::File(file::AUTO_CONF).encode()
}

pub(crate) fn restored_page(key: &PageKey, page: Bytes) -> Bytes {
    if *key != settings_page() || page.ends_with(NO_SUBSCRIPTIONS) {
        return page;
    }
    let newline: &[u8] = if page.ends_with(b"\n") { b"" } else { b"\n" };
    [&page[..], newline, NO_SUBSCRIPTIONS].concat().into()
}
