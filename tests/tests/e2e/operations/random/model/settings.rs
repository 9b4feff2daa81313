//! The settings that the sequences change and the checks read.

use std::collections::BTreeMap;

use crate::operations::random::operation::Assignment;

pub type Settings = BTreeMap<&'static str, &'static str>;

/// A reload is enough for these. The values are as `SHOW` prints them.
pub const RELOADED: [Assignment; 6] = [
    ("work_mem", "9MB"),
    ("work_mem", "13MB"),
    ("work_mem", "21MB"),
    ("timezone", "Asia/Tokyo"),
    ("timezone", "America/Lima"),
    ("search_path", "shop, public"),
];

pub const NEEDS_RESTART: Assignment = ("track_activity_query_size", "3kB");

/// Neither `--set` nor `ALTER SYSTEM` may accept these.
pub const REFUSED: [Assignment; 4] = [
    ("work_mme", "9MB"),
    ("work_mem", "plenty"),
    ("synchronous_standby_names", "nobody"),
    ("wal_level", "minimal"),
];

/// Each must have its default unless the model says otherwise. A copy that has no background work keeps the last one's.
pub const WATCHED: [&str; 7] = [
    "work_mem",
    "timezone",
    "search_path",
    NEEDS_RESTART.0,
    "synchronous_standby_names",
    "wal_level",
    "max_logical_replication_workers",
];
