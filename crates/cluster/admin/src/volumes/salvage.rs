//! Salvages a volume that cannot be opened into a new one, and says what may be missing.

use std::fmt;

use anyhow::ensure;
use backup::restore::salvage::{Findings, Salvage};
use backup::restore::target::check_name_is_free;
use input::plural;
use registry::{Client, VolumeInfo};

use super::lifecycle::check_name;
use crate::Progress;
use crate::engines::{self, BACKUP_HOOKS};
use crate::progress::steps;

/// Groups that a warning names.
const GROUPS_NAMED_MAX: usize = 5;

/// A salvage, or its rehearsal. It displays as what may be missing.
#[derive(Debug)]
pub struct Salvaged {
    /// The new volume, unless this was only a check.
    pub volume: Option<VolumeInfo>,
    /// What it has, or would have.
    pub findings: Findings,
}

/// Creates volume `name` from the copies of `source` that are left, without changing `source`.
pub fn salvage(
    control: &Client,
    source: &VolumeInfo,
    name: &str,
    is_check: bool,
    progress: &dyn Progress,
) -> anyhow::Result<Salvaged> {
    check_name(name)?;
    check_name_is_free(control, name)?;
    ensure!(
        source.initialized,
        "volume {} has no database, so there is nothing to salvage",
        source.name
    );
    let report = &mut steps(progress);
    let mut salvage = Salvage::examine(control, source, BACKUP_HOOKS, report)?;
    ensure!(
        !salvage.findings.has_write_quorum,
        "every group of volume {0} has four full copies, so it needs no salvage; to copy it, run \
         `sixfold volume clone {0} {name}`",
        source.name
    );
    let engine = engines::of(&control.volume_with_engine(source.id)?.engine);
    let hooks = (BACKUP_HOOKS, &engine.pages_changed_by_restore()[..]);
    let volume = (!is_check).then(|| salvage.create(control, name, hooks, report)).transpose()?;
    Ok(Salvaged { volume, findings: salvage.findings })
}

impl fmt::Display for Salvaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Findings { end, acknowledged, short_groups, unreachable, .. } = &self.findings;
        if self.findings.is_complete() {
            return write!(f, "No acknowledged commit is missing.");
        }
        if acknowledged > end {
            let bytes = input::size::format(acknowledged.0 - end.0);
            write!(
                f,
                "MISSING: {bytes} of acknowledged log, from LSN {end} to {acknowledged}, and any commits after that."
            )?;
        } else {
            write!(
                f,
                "MAY BE MISSING: commits after LSN {end}. No copy that is left knows of any."
            )?;
        }
        for group in short_groups.iter().take(GROUPS_NAMED_MAX) {
            let (number, full, complete_to) = (group.group, group.full_copies, group.complete_to);
            write!(
                f,
                "\n  group {number}: {full} of 6 copies are full, and its log was found up to LSN {complete_to}"
            )?;
        }
        if short_groups.len() > GROUPS_NAMED_MAX {
            write!(
                f,
                "\n  and {}; --json lists all",
                plural(short_groups.len() - GROUPS_NAMED_MAX, "more group")
            )?;
        }
        let stale = short_groups.iter().filter(|group| group.may_be_stale).count();
        if stale > 0 {
            write!(
                f,
                "\nMAY BE INCONSISTENT: {stale} of these groups may lack earlier changes that the others have. \
                 Dump the data, check it, and load it into a new cluster."
            )?;
        }
        if !unreachable.is_empty() {
            let nodes: Vec<String> = unreachable.iter().map(ToString::to_string).collect();
            write!(f, "\nNodes that did not answer, and may have more: {}.", nodes.join(", "))?;
        }
        Ok(())
    }
}
