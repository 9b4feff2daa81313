//! The last step of an eviction: claim, check once more, keep command IDs, make absent, punch, release. Each run of adjacent blocks
//! is punched with one call.

use std::io;

use bytes::Bytes;
use seam::Claimant;
use types::Lsn;

use crate::cache::command_ids::{Keeper, Saved};
use crate::cache::local::{BLOCK, Local};
use crate::cache::page::{self, HEADER};
use crate::disk;

/// A candidate with the LSN it must still have when it goes, and storage's page if it is compared.
pub(super) struct Verdict {
    pub(super) block: u32,
    pub(super) lsn: Lsn,
    pub(super) stored: Option<Bytes>,
    pub(super) command_ids: Option<Saved>,
}

impl Verdict {
    /// Keeps the block's command IDs. False if the disk has no room for them.
    pub(super) fn keep_command_ids(&self, keeper: &mut Keeper<'_>) -> io::Result<bool> {
        match keeper.keep(self.block, self.command_ids.as_ref()) {
            Err(error) if disk::is_full(&error) => Ok(false),
            kept => kept.map(|()| true),
        }
    }
}

pub(super) enum Outcome {
    Gone,
    Kept,
    Different(String),
}

/// Evicts those of the blocks, which ascend, that have not changed. The outcomes are in the same order.
pub(super) fn claim_and_punch(
    local: &Local,
    verdicts: &[Verdict],
    compare: bool,
    mut keeper: Keeper<'_>,
    claimant: Claimant<'_>,
) -> io::Result<Vec<Outcome>> {
    let (Some(first), Some(last)) = (verdicts.first(), verdicts.last()) else {
        return Ok(Vec::new());
    };
    claimant.publish(&local.name, first.block, last.block - first.block + 1);
    let (mut claimed, mut absent) = (Vec::new(), Vec::new());
    let decide = |verdict: &Verdict| {
        if !local.map.claim_evict(verdict.block, claimant) {
            return Ok(Outcome::Kept);
        }
        claimed.push(verdict.block);
        let outcome = check(local, verdict, verdict.stored.as_deref().filter(|_| compare))?;
        if matches!(outcome, Outcome::Gone) {
            if !verdict.keep_command_ids(&mut keeper)? {
                return Ok(Outcome::Kept);
            }
            local.map.make_absent(verdict.block);
            absent.push(verdict.block);
        }
        Ok(outcome)
    };
    let outcomes: io::Result<Vec<Outcome>> = verdicts.iter().map(decide).collect();
    // If this fails the blocks are absent all the same, and only their space is not given back.
    let mut runs = absent.chunk_by(|block, next| block + 1 == *next);
    let punched = runs.try_for_each(|run| local.punch_run(run));
    claimed.into_iter().for_each(|block| local.map.release_unchanged(block));
    claimant.retire();
    punched.and(outcomes)
}

fn check(local: &Local, verdict: &Verdict, compare: Option<&[u8]>) -> io::Result<Outcome> {
    let mut content = [0; BLOCK];
    let wanted = if compare.is_some() { BLOCK } else { HEADER };
    let Some(content) = content.get_mut(..wanted) else { return Ok(Outcome::Kept) };
    local.read(verdict.block, content)?;
    if page::lsn_of(content) != verdict.lsn {
        return Ok(Outcome::Kept);
    }
    let Some(stored) = compare else { return Ok(Outcome::Gone) };
    Ok(match page::difference(content, stored, local.name.first_block() + verdict.block) {
        Ok(None) => Outcome::Gone,
        Ok(Some(how)) | Err(how) => Outcome::Different(how),
    })
}
