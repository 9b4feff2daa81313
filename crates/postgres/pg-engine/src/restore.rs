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

/// Marks the volume as a new copy.
pub(crate) fn restored_page(key: &PageKey, page: Bytes) -> Bytes {
    if *key == settings_page() { compute::activation::marked(&page) } else { page }
}
