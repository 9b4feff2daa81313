//! What the preload library tells write forwarding about a session, in messages among the server's own.
//!
//! ```text
//! setting       'v' | origin u8 | name | 0 | value
//! idle          'i' | flags u8 | position u64 | database u32 | session user u32 | role u32
//! deallocated   'd' | name
//! the others    one letter
//! ```
//!
//! These are the bodies of messages of the type [`REPORT`]. No SQL statement makes a server send that type, so a
//! client cannot forge one. A reader ignores unknown letters, and bytes after the fields that it knows.

/// The type of every report.
pub const REPORT: u8 = b'~';
/// The startup option that asks for reports. A server without them takes it for a custom setting.
pub const REQUEST: (&str, &str) = ("sixfold.report_session", "on");

/// Where a setting's value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The server's configuration. Reported only at login, and only by a replica.
    Server,
    /// `ALTER ROLE` or `ALTER DATABASE`. Reported only at login.
    Role,
    /// The startup packet. Reported only at login.
    Client,
    /// The session has set it.
    Session,
    /// A custom setting that exists because the session has named it, and has no value.
    Declared,
    /// It is `session_authorization` or `role`.
    Identity,
}

const ORIGINS: [Origin; 6] = [
    Origin::Server,
    Origin::Role,
    Origin::Client,
    Origin::Session,
    Origin::Declared,
    Origin::Identity,
];

/// A session between two transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Idle {
    /// All of the session's own settings were reported since the last `Idle`. Otherwise none has changed.
    pub has_settings: bool,
    /// It has state that cannot be copied to another server.
    pub has_state: bool,
    /// It may have told the client its process ID.
    pub has_shown_pid: bool,
    /// More than half of the server's connections are in use.
    pub is_crowded: bool,
    /// On a writer, a WAL position after the session's last commit and after every synchronous commit.
    pub position: u64,
    /// The database's object ID.
    pub database: u32,
    /// The object ID of `session_user`.
    pub session_user: u32,
    /// That of the role chosen with `SET ROLE`, or zero.
    pub role: u32,
}

/// One report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Report<'a> {
    /// A setting, in the database's encoding.
    Setting {
        /// Where its value comes from.
        origin: Origin,
        /// Its name.
        name: &'a [u8],
        /// Its value, as `SET` accepts it.
        value: &'a [u8],
    },
    /// Precedes a `ReadyForQuery` outside a transaction. A replica leaves it out if nothing has changed.
    Idle(Idle),
    /// Precedes an error that a writer might not have given.
    NeedsWriter,
    /// A prepared statement was dropped. Its name is in the client's encoding.
    Deallocated(&'a [u8]),
    /// All named prepared statements were dropped.
    DeallocatedAll,
    /// The session's sequence values and other hidden state were discarded.
    Discarded,
    /// Precedes the last error of a session that another forwarded session has terminated.
    Terminated,
    /// Another session has called `pg_cancel_backend` while no statement was running here.
    Canceled,
}

impl<'a> Report<'a> {
    /// Calls `send` with the parts of the message's body.
    pub fn encode(&self, send: impl FnOnce(&[&[u8]])) {
        match *self {
            Report::Setting { origin, name, value } => {
                send(&[&[b'v', origin as u8], name, b"\0", value]);
            }
            Report::Idle(idle) => {
                let flags = u8::from(idle.has_settings)
                    | u8::from(idle.has_state) << 1
                    | u8::from(idle.has_shown_pid) << 2
                    | u8::from(idle.is_crowded) << 3;
                send(&[
                    &[b'i', flags],
                    &idle.position.to_be_bytes(),
                    &idle.database.to_be_bytes(),
                    &idle.session_user.to_be_bytes(),
                    &idle.role.to_be_bytes(),
                ]);
            }
            Report::NeedsWriter => send(&[b"w"]),
            Report::Deallocated(name) => send(&[b"d", name]),
            Report::DeallocatedAll => send(&[b"a"]),
            Report::Discarded => send(&[b"x"]),
            Report::Terminated => send(&[b"t"]),
            Report::Canceled => send(&[b"c"]),
        }
    }

    /// Reads a message's body; none if it is unknown or malformed.
    #[must_use]
    pub fn decode(body: &'a [u8]) -> Option<Report<'a>> {
        Some(match body {
            [b'v', origin, rest @ ..] => {
                let end = rest.iter().position(|byte| *byte == 0)?;
                let origin = *ORIGINS.get(usize::from(*origin))?;
                Report::Setting { origin, name: &rest[..end], value: &rest[end + 1..] }
            }
            [b'i', flags, rest @ ..] => {
                let (position, rest) = rest.split_first_chunk()?;
                let [database, session_user, role, ..] = rest.as_chunks().0 else { return None };
                Report::Idle(Idle {
                    has_settings: flags & 1 != 0,
                    has_state: flags & 2 != 0,
                    has_shown_pid: flags & 4 != 0,
                    is_crowded: flags & 8 != 0,
                    position: u64::from_be_bytes(*position),
                    database: u32::from_be_bytes(*database),
                    session_user: u32::from_be_bytes(*session_user),
                    role: u32::from_be_bytes(*role),
                })
            }
            [b'w', ..] => Report::NeedsWriter,
            [b'd', name @ ..] => Report::Deallocated(name),
            [b'a', ..] => Report::DeallocatedAll,
            [b'x', ..] => Report::Discarded,
            [b't', ..] => Report::Terminated,
            [b'c', ..] => Report::Canceled,
            _ => return None,
        })
    }
}
