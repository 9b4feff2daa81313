//! The volume's copy of its needs (D282): a JSON array, absent until there have been any.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use daemon::{fitness, region};
use link::Party;
use pgwal::keys::Key;
use registry::fitness::Need;

use crate::cache::{StorageReader, VolumeView};
use crate::catalog::file;

const READ_EVERY: Duration = Duration::from_secs(1);

/// A copy that cannot be read counts as empty: the next writer finds the needs again.
pub(super) fn decode(stored: Option<&Bytes>) -> Vec<Need> {
    stored.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

/// Starts a replica's thread that reads the copy while its region has no writer to ask. It ends with `wanted`.
pub(crate) fn follow(
    (party, view): (Party, Arc<dyn VolumeView>),
    wanted: Weak<()>,
) -> std::io::Result<()> {
    let run = move || {
        let reader = StorageReader::new(party, view, Arc::default());
        while wanted.strong_count() > 0 {
            if region::is_secondary()
                && let Ok([stored]) = reader.entries(&[Key::File(file::NEEDS)]).as_deref()
                && wanted.strong_count() > 0
            {
                fitness::offer(decode(stored.as_ref()));
            }
            std::thread::sleep(READ_EVERY);
        }
    };
    std::thread::Builder::new().name("needs".to_owned()).spawn(run).map(drop)
}
