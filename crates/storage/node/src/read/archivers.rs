//! Answers to archivers: the hot log's batches and the page files as they are, and the state of a save (rule N40).

use std::time::Instant;

use anyhow::Context as _;
use segstore::ClonePoint;
use segstore::saved::Save;
use types::{History, Lsn, SegmentId};
use wire::{Extension, Message, Refusal};

use crate::shared::{Shared, check_complete};

/// Bytes of log in one answer, before compression.
const LOG_BYTES_MAX: u32 = 32 << 20;

/// The answer to an archiver's request.
pub(super) fn answer(shared: &Shared, request: Extension) -> Result<Message, Refusal> {
    let malformed = |why: &dyn std::fmt::Display| Refusal::Malformed(why.to_string());
    let answer = match request {
        Extension::PullPacked { segment, history, after, bytes_max } => {
            pull(shared, segment, &history, after, bytes_max.min(LOG_BYTES_MAX))?
        }
        Extension::Save { segment, job } => {
            let saver =
                shared.saver.get().ok_or_else(|| malformed(&"this node writes no backups"))?;
            Extension::Saving(saver(segment, &job).into())
        }
        _ => return Err(malformed(&"an answer is not a request to a node")),
    };
    Ok(answer.into())
}

/// It goes by the published account, so the log loop does no work for it.
fn pull(
    shared: &Shared,
    segment: SegmentId,
    history: &History,
    after: Lsn,
    bytes_max: u32,
) -> Result<Extension, Refusal> {
    let report = shared.report(segment).ok_or(Refusal::NoSegment(segment))?;
    let mut batches = Vec::new();
    if report.history == *history && after < report.scl {
        shared.followers.note(shared.store.log_bytes_since(segment, after), Instant::now());
        let read = shared.store.read_packed_chain(segment, (after, report.scl), bytes_max as usize);
        batches = read.map_err(|error| error.refusal(after))?;
    }
    Ok(Extension::Packed { report, batches })
}

/// See [`crate::Node::page_files`].
pub(crate) fn page_files(
    shared: &Shared,
    segment: SegmentId,
    point: ClonePoint,
    complete_to: Lsn,
) -> anyhow::Result<Result<Save, String>> {
    let report = shared.report(segment).ok_or(Refusal::NoSegment(segment))?;
    if let Err(not_yet) = check_complete(&report, segment, (point, complete_to))? {
        return Ok(Err(not_yet.to_string()));
    }
    // A panic in the store stops the node, whoever has called it.
    let files = telemetry::jobs::essential(|| shared.store.save_files(segment, point));
    let files = files.inspect_err(|_| shared.damage_met());
    Ok(files.with_context(|| format!("cannot save segment {segment}"))?.ok_or_else(|| match shared
        .store
        .remote_objects(segment)
    {
        0 => "its files are being cloned, copied or encrypted".to_owned(),
        _ => "it is still being downloaded from the backup that it was restored from".to_owned(),
    }))
}
