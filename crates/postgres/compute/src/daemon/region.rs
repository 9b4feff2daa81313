//! Passes the RPO limit of a global database on to PostgreSQL. [`daemon::region`] knows the region's role.

pub use daemon::region::{heartbeat, is_secondary, may_commit};
use seam::SharedBoard;

/// Gives a writer's server its deadline for commits (D105).
pub(crate) fn limit_commits(board: SharedBoard) {
    let (was_held, left) = (!board.may_commit(), daemon::region::commit_time_left());
    board.let_commit(left);
    if was_held && board.may_commit() {
        tracing::info!("the RPO is within its limit again; commits continue");
    }
}
