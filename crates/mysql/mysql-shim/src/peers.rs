//! Questions to the other servers of a replica (rule `servers-act-as-one`).

use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mysql_seam::ADMIN_SOCKET;
use mysql_seam::peers::{Caller, block};
use mywire::packet::ServerError;
use mywire::server::Reply;

use crate::shim::{self, Shim};

pub type Row = Vec<Option<Vec<u8>>>;

/// A server that takes longer counts as having no sessions.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
pub const UNKNOWN_CONNECTION: u32 = 1094;
const NOT_THE_OWNER: u16 = 1095;

/// The block from which this server takes its ids.
pub fn own_block(shim: &Shim) -> u64 {
    block(shim.board.number.load(Relaxed)) as u64
}

/// The replies of the other servers to a statement that each runs as the caller. Without a caller, there are none.
pub fn ask(caller: Option<Caller<'_>>, statement: &[u8]) -> impl Iterator<Item = Reply> + use<> {
    let shim = shim::get().filter(|shim| shim.setup.is_replica);
    let command = caller.map(|caller| caller.encode(statement));
    shim.into_iter().flat_map(|shim| shim.board.peers()).filter_map(move |number| {
        let command = command.as_ref()?;
        let socket = UnixStream::connect(format!("../run/{ADMIN_SOCKET}.{number}")).ok()?;
        socket.set_read_timeout(Some(ANSWER_WITHIN)).ok()?;
        mywire::Client::login(socket, "sixfold", "").ok()?.request(command).ok()
    })
}

/// The rows of the other servers' process lists. Their replication threads are left out, so that the list has one set of
/// them.
pub fn clients(replies: impl Iterator<Item = Reply>) -> impl Iterator<Item = Row> {
    let rows = |reply| if let Reply::Rows(_, rows) = reply { rows } else { Vec::new() };
    replies.flat_map(rows).filter(|row| {
        let text = |column: usize| row.get(column).and_then(Option::as_deref).unwrap_or_default();
        text(1) != b"system user" || !text(2).is_empty()
    })
}

/// What the server that has the target of a `KILL` has said.
pub fn outcome_of_kill(
    mut replies: impl Iterator<Item = Reply>,
) -> Option<Result<(), ServerError>> {
    replies.find_map(|reply| match reply {
        Reply::Done(_) => Some(Ok(())),
        Reply::Error(error) if error.code == NOT_THE_OWNER => Some(Err(error)),
        _ => None,
    })
}

/// The number in a column.
pub fn parse<T: std::str::FromStr>(digits: Option<&[u8]>) -> Option<T> {
    str::from_utf8(digits?).ok()?.parse().ok()
}
