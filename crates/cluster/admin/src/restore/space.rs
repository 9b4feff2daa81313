//! Refuses a restore that cannot fit on the storage nodes (rule O7).

use anyhow::ensure;
use input::size;
use registry::Client;

/// Fails if the nodes lack the room for six copies of `bytes`. They are asked through any volume that exists, so nothing
/// is known in an empty installation.
pub(super) fn check(control: &Client, bytes: u64) -> anyhow::Result<()> {
    let Some(any) = control.volumes_in_brief()?.into_iter().find(|volume| volume.initialized)
    else {
        return Ok(());
    };
    let answers = backup::restore::seed::file_use(&control.volume(any.id)?).into_iter().flatten();
    let free: Vec<u64> =
        answers.filter_map(|(_, answer)| answer.ok()?.first()?.free_bytes).collect();
    judge(bytes, control.topology()?.nodes.len(), &free)
}

/// `free` is the space of those of the `nodes` that have answered. The others are taken to have as much as the best.
fn judge(bytes: u64, nodes: usize, free: &[u64]) -> anyhow::Result<()> {
    let share = bytes.saturating_mul(types::COPIES as u64) / nodes.max(types::COPIES) as u64;
    let most = free.iter().copied().max().unwrap_or(u64::MAX);
    ensure!(
        share <= most,
        "too little space on the storage nodes: each needs at least {} and has at most {} free; free some, or add nodes",
        size::format(share),
        size::format(most)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_is_refused_only_if_no_node_has_room_for_its_share() {
        assert!(judge(100, 6, &[10, 99]).is_err());
        assert!(judge(100, 6, &[10, 100]).is_ok());
        assert!(judge(100, 12, &[50]).is_ok());
        assert!(judge(100, 6, &[]).is_ok());
    }
}
