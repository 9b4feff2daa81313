//! What MariaDB's preload library and its daemon share. The server inherits all of it as descriptors: shared memory
//! (the [`Board`]), one stream of [`Event`]s, and some sockets for [`PageRequest`]s. [`refusal`] words the errors for
//! what Sixfold does not support.
//!
//! Both ends belong to one build and live and die together, so nothing here is versioned.

mod board;
mod messages;
pub mod refusal;

pub use board::{Board, SharedBoard, binlog_number};
pub use messages::{Event, PageRequest, Setup};

/// The environment variable that tells the library what it has inherited: the daemon's process id, then the
/// descriptors of the board, the stream and the page sockets, separated by commas.
pub const INHERITED: &str = "SIXFOLD_MYSQL_INHERITED";
