//! Which volumes an import has filled (`import-fills-once`).
//!
//! A record is kept under the volume's name, so that it also holds after a rewind, an upgrade or a blue/green switchover.

use backup::Time;
use registry::{Client, DocumentWrite, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::store::{self, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Id(#[serde(with = "text")] pub VolumeId);

/// The cutovers into a name. It is stored before the first, since that may die just after it has moved the name.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Cutovers {
    /// The volume that had the name before them. Any other volume of that name counts as imported.
    pub original: Option<Id>,
    /// When the last one ended, or when it began if its end was not recorded.
    pub last: Time,
    /// An imported volume that a later import has begun to replace, by following its source.
    pub given_up: Option<Id>,
}

fn key(name: &str) -> String {
    format!("imports/{name}")
}

pub(crate) fn get(control: &Client, name: &str) -> Result<Option<Cutovers>> {
    Ok(store::get(control, &key(name))?.map(|stored| stored.value))
}

/// Stores or removes the record. With `expected`, the document must still have that version. Returns its new one.
pub(crate) fn set(
    control: &Client,
    name: &str,
    record: Option<Cutovers>,
    expected: Option<u64>,
) -> Result<u64> {
    let value = record.map(|record| serde_json::json!(record));
    control.write_documents(vec![DocumentWrite { key: key(name), expected, value }])
}

/// For a volume that has been deleted. A record that stays can only refuse an import, so a failure is ignored.
pub(crate) fn forget(control: &Client, name: &str) {
    if get(control, name).is_ok_and(|record| record.is_some()) {
        set(control, name, None, None).ok();
    }
}

/// Has the record follow a renamed volume.
pub(crate) fn rename(control: &Client, from: &str, to: &str) -> Result<()> {
    if let Some(record) = get(control, from)?.filter(|_| from != to) {
        set(control, to, Some(record), None)?;
        forget(control, from);
    }
    Ok(())
}
