//! The content of Aurora's table `information_schema.replica_host_status`, which comes from the daemon.

use std::ffi::CStr;
use std::os::unix::net::UnixStream;

use mysql_seam::STATUS_SOCKET;

#[derive(Clone, Copy)]
pub enum Type {
    Text,
    Number,
    /// Seconds since 1970.
    Time,
}

pub const COLUMNS: [(&CStr, Type); 7] = [
    (c"SERVER_ID", Type::Text),
    (c"SESSION_ID", Type::Text),
    (c"CPU", Type::Number),
    (c"DURABLE_LSN", Type::Number),
    (c"IS_CURRENT", Type::Number),
    (c"REPLICA_LAG_IN_MILLISECONDS", Type::Number),
    (c"LAST_UPDATE_TIMESTAMP", Type::Time),
];

/// A line for each row, with the values of the [`COLUMNS`] between tabs.
pub fn read() -> String {
    let daemon = UnixStream::connect(format!("../run/{STATUS_SOCKET}"));
    daemon.and_then(std::io::read_to_string).unwrap_or_default()
}
