//! Finds out whether a volume still depends on the backup that it was restored from.

use registry::Client;

use super::report::{Group, Report};
use crate::volumes::Files;

/// The volume's files, if it is still being downloaded. Such a volume has no member from the first membership
/// epoch. The nodes are asked only if enough of them answer, so that the status stays quick.
pub fn lazy_restore(control: &Client, report: &Report) -> Option<Files> {
    let may_be = |group: &Group| {
        let answering = group.members.iter().filter(|member| member.state != "down");
        quorum::can_write(answering.count())
    };
    let is_seeded = report.groups.first()?.membership_epoch > registry::first_members();
    let id = report.volume.id.as_ref().filter(|_| is_seeded && report.groups.iter().all(may_be))?;
    let volume = control.volume(id.parse().ok()?).ok()?;
    let members = volume.groups.first()?.members.iter();
    members.map(|member| member.since).min().filter(|since| *since > registry::first_members())?;
    Files::of(&volume).ok().filter(|files| files.remote_objects > 0)
}
