//! Tells a command which replication slots and subscriptions a volume has, so that it can name those that it affects.

use std::time::Duration;

use anyhow::Context as _;
use pgwal::keys::Key;
use pgwal::slot::SlotFile;
use protocol::Holds;
use registry::{Client, VolumeInfo};
use types::GroupId;
use volume::HeldPages;

use crate::activation::is_overtaken;
use crate::catalog::read::{PageReader, current_point, observer};
use crate::catalog::{Catalog, file};
use crate::relay::{allowlist, client};
use crate::slots::persistent_files;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// A volume's slots as its next writer would have them; for a volume that is set aside, after an undo. It needs no
/// writer, and disturbs none.
///
/// # Errors
/// When the control plane or too few nodes answer.
pub fn slots(control: &Client, volume: &VolumeInfo) -> anyhow::Result<Vec<SlotFile>> {
    // Nothing holds the read point, so a busy volume may pass it.
    let catalog = read_holds_and_stamp(volume).or_else(|_| read_holds_and_stamp(volume))?;
    let mut files = persistent_files(&catalog.holds);
    if !files.is_empty() && is_overtaken(control, volume, &catalog)? {
        files.iter_mut().for_each(SlotFile::invalidate);
    }
    Ok(files)
}

fn read_holds_and_stamp(volume: &VolumeInfo) -> anyhow::Result<Catalog> {
    let mut reader = PageReader::new(observer(volume), volume::addresses(volume));
    let (report, at) = current_point(volume, &mut reader)?;
    let mut catalog = Catalog::new(volume.group_bytes, [GroupId(0)]);
    let stamp = (Key::File(file::ACTIVATION).encode(), Key::File(file::ACTIVATION + 1).encode());
    reader.0.scan(&at, stamp, &mut |key, _, content| {
        Key::decode(&key).map_or(Ok(()), |key| Ok(catalog.load(key, &content)?))
    })?;
    catalog.holds = Holds::load(&mut HeldPages::new(&mut reader.0, || at.clone()), report.vdl)?;
    Ok(catalog)
}

/// Asks the writer with this relay address for the names of its enabled subscriptions.
///
/// # Errors
/// When it does not answer, has no worker process to spare, or is of release 0.2.0.
pub fn enabled_subscriptions(relay: &str) -> anyhow::Result<Vec<String>> {
    let channel = client::connect(relay, None, ANSWER_WITHIN)?;
    let rows = client::ask(&channel, allowlist::SUBSCRIPTIONS)?;
    // A refusal has no rows, and an answer ends with an empty one.
    let (_, names) = rows.split_last().context("the writer has refused the question")?;
    Ok(names.iter().flatten().map(|hex| decode_name(hex)).collect())
}

/// A name from its bytes in hexadecimal. Those that are not UTF-8 are escaped.
pub(crate) fn decode_name(hex: &str) -> String {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes: Vec<u8> = (0..hex.len()).step_by(2).filter_map(byte).collect();
    String::from_utf8(bytes).unwrap_or_else(|raw| raw.as_bytes().escape_ascii().to_string())
}
