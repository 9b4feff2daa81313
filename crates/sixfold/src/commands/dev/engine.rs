//! The engine of a development cluster, and what differs when it is MySQL.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::ensure;

use super::args::UpArgs;
use super::layout::Saved;
use crate::cli::engine::EngineName;

const MYSQL_PORT: u16 = 3306;

/// The engine that was given, else that of the last run; it cannot change.
pub(super) fn choose(args: &UpArgs, before: Option<&Saved>) -> anyhow::Result<EngineName> {
    let Some(before) = before else { return Ok(args.engine.unwrap_or_default()) };
    let name = if before.engine.is_postgresql() { "PostgreSQL" } else { "MySQL" };
    ensure!(
        args.engine.is_none_or(|given| given == before.engine),
        "this directory holds a {name} cluster; omit --engine, or choose another --dir"
    );
    Ok(before.engine)
}

/// The port that was given, else a new MySQL cluster's default.
pub(super) fn port(args: &UpArgs, engine: EngineName, is_new: bool) -> Option<u16> {
    args.port.or((is_new && !engine.is_postgresql()).then_some(MYSQL_PORT))
}

/// Whether the router leads to a server. It does so only once the writer has declared itself ready, which it does after
/// its first writes have reached four copies. The server may refuse the login: accounts are the user's.
pub(super) fn reaches_mysql(port: u16) -> bool {
    /// What the router says when it has no server.
    const NO_SERVER: u16 = 1053;
    let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) else { return false };
    stream.set_read_timeout(Some(Duration::from_millis(500))).is_ok()
        && match mywire::Client::login(stream, "root", "") {
            Ok(_) => true,
            Err(error) => error.code().is_some_and(|code| code != NO_SERVER),
        }
}
