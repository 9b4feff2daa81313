//! What MariaDB's preload library and its daemon share. The server inherits all of it as descriptors: shared memory
//! (the [`Board`]), one stream of [`Event`]s and [`Note`]s, and some sockets for [`PageRequest`]s. [`files`] and [`tables`]
//! say what a volume stores, and [`refusal`] words the errors for the rest. `checksums`, `inventory` and `requests` serve the
//! checks of the local files, and `peers` joins the servers of a replica.
//!
//! Both ends belong to one build and live and die together, so nothing here is versioned.

mod board;
#[doc(hidden)]
pub mod checksums;
pub mod files;
#[doc(hidden)]
pub mod images;
#[doc(hidden)]
pub mod inventory;
mod messages;
mod note;
#[doc(hidden)]
pub mod peers;
pub mod refusal;
#[doc(hidden)]
pub mod requests;
pub mod tables;

#[doc(hidden)]
pub use board::Damage;
pub use board::{Board, SharedBoard, binlog_number};
pub use messages::{Event, PageRequest, Setup};
pub use note::Note;

/// The environment variable that tells the library what it has inherited, separated by commas: the daemon's process id,
/// the port, then the descriptors of the board, the daemon's SQL socket, the socket on which clients are passed (or -1),
/// the stream, the socket for inspections and the page sockets.
pub const INHERITED: &str = "SIXFOLD_MYSQL_INHERITED";
/// The environment variable with the instance's name.
pub const INSTANCE: &str = "SIXFOLD_MYSQL_INSTANCE";
/// Where in its `run` folder the daemon gives the rows of `replica_host_status`.
pub const STATUS_SOCKET: &str = "status.sock";
/// Where in that folder the library serves the daemon's sessions. A replica's server adds a dot and its number.
#[doc(hidden)]
pub const ADMIN_SOCKET: &str = "admin.sock";
/// On that socket of a MySQL writer, this takes the place of a statement. It begins a transaction with a snapshot, and
/// gives the snapshot's place in the binary log.
#[doc(hidden)]
pub const SNAPSHOT_AT_END_OF_LOG: &str = "SIXFOLD SNAPSHOT";
/// The environment variable with the server's release, such as `10.11.18`.
pub const RELEASE: &str = "SIXFOLD_MYSQL_RELEASE";
/// What the daemon's sessions begin with. The global values are the user's.
pub const SESSION_SETTINGS: &str = "SET NAMES utf8mb4, sql_mode = '', autocommit = 1, completion_type = 0, tx_read_only = 0, \
    max_statement_time = 0, max_session_mem_used = 9223372036854775807, sql_big_selects = 1, sql_safe_updates = 0, \
    sql_select_limit = 18446744073709551615, sql_log_off = 1";

/// This variable is set for a server that starts with settings under which DDL may give other rows.
#[doc(hidden)]
pub const CHANGES_DDL: &str = "SIXFOLD_MYSQL_CHANGES_DDL";
