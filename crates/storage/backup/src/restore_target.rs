//! The point that a restore is asked to reach.

use std::fmt;

use types::Lsn;

use crate::time::Time;

/// What to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Everything that was archived.
    Latest,
    /// Every commit acknowledged before this moment, and none issued after it.
    Time(Time),
    /// Every record that ends at or below this position.
    Lsn(Lsn),
    /// A snapshot.
    Snapshot(String),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Latest => f.write_str("the latest point"),
            Target::Time(time) => time.fmt(f),
            Target::Lsn(position) => write!(f, "LSN {position}"),
            Target::Snapshot(name) => write!(f, "snapshot {name}"),
        }
    }
}
