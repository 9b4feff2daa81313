//! What a server asks its replication source before it asks for the log.

use std::net::TcpStream;
use std::time::{Duration, UNIX_EPOCH};

use mywire::server::{Column, Connection, Reply};

use crate::create::random_password;
use crate::dialect::{Answer, Reader};
use crate::server::Reconnecting;

const LOGIN_WITHIN: Duration = Duration::from_secs(5);
const QUERY: u8 = 3;
const DUMP: u8 = 0x12;

/// Returns once the server has asked for the log. `session` is one in that server.
pub fn greet(
    socket: TcpStream,
    password: &str,
    reader: &Reader,
    session: &mut Reconnecting,
) -> anyhow::Result<Connection<TcpStream>> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(LOGIN_WITHIN))?;
    let challenge = random_password()?.as_bytes()[..20].try_into()?;
    let mut server = (reader.accept)(socket, reader.source_version, &challenge, Some(password))?;
    let row = |values: &[&str]| {
        let row = values.iter().map(|value| Some(value.as_bytes().to_vec())).collect();
        Reply::Rows(vec![Column::new(b"value"); values.len()], vec![row])
    };
    loop {
        let command = server.command()?;
        let known = match command.split_first() {
            Some((&DUMP, _)) => return Ok(server),
            Some((&QUERY, text)) => {
                reader.answers.iter().find(|(query, _)| query.as_bytes() == text)
            }
            _ => None,
        };
        let reply = match known {
            Some((_, Answer::Row(values))) => row(values),
            Some((_, Answer::Time)) => row(&[&UNIX_EPOCH.elapsed()?.as_secs().to_string()]),
            Some((query, Answer::Own)) => row(&[session.query(query)?.value().unwrap_or_default()]),
            None => Reply::Done(0),
        };
        server.reply(&reply, false);
    }
}
