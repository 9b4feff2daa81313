//! What a replica may say to its writer's server, and nothing else. Pure.
//!
//! A session is either a standby's, which streams the log, or its daemon's, which asks a few fixed questions. A
//! statement is taken as it is written here or not at all, so none of a caller's own is ever run.

use pgwire::startup::{Asked, Malformed, Packet, options, parse, start};

/// Has the server make a checkpoint.
pub const CHECKPOINT: &str = "checkpoint";
/// The server's control file.
pub const CONTROL: &str = "select encode(pg_read_binary_file('global/pg_control'), 'hex')";
/// The end of what is durable.
pub const DURABLE: &str = "select pg_current_wal_flush_lsn()";
/// Settings of which a standby needs at least its writer's.
pub const LEAST: &str = "select name, setting from pg_settings where name in ('max_connections', \
                         'max_worker_processes', 'max_wal_senders', 'max_prepared_transactions', \
                         'max_locks_per_transaction')";
/// The logical slots as they are in the server's memory. A major upgrade asks this.
pub(crate) const SLOTS: &str = "select slot_name, confirmed_flush_lsn, active from pg_replication_slots where confirmed_flush_lsn is not null";
/// The enabled subscriptions of all databases, whose encodings may differ, and then an empty row.
pub(crate) const SUBSCRIPTIONS: &str = "select encode(namesend(subname), 'hex') from pg_subscription where subenabled union all select ''";

const QUESTIONS: [&str; 6] = [CHECKPOINT, CONTROL, DURABLE, LEAST, SLOTS, SUBSCRIPTIONS];

/// What a session is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A standby's log.
    Log,
    /// Its daemon's questions.
    Questions,
}

/// Why a caller is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Its first packet is not in order.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// It is no replica.
    #[error("this address is for the volume's replicas only: {0}")]
    Stranger(&'static str),
    /// No replica says this.
    #[error("this statement is not allowed on the replication relay")]
    Statement,
}

impl Refused {
    /// PostgreSQL's code for it.
    #[must_use]
    pub fn sqlstate(&self) -> &'static str {
        match self {
            Refused::Malformed(why) => why.sqlstate(),
            Refused::Stranger(_) => "28000",
            Refused::Statement => "42501",
        }
    }
}

/// What a caller is here for, from its first packet, and the packet for the server in its place. Nothing of the
/// caller's goes into that but its name.
///
/// # Errors
/// When it is no replica.
pub fn admit(packet: &[u8]) -> Result<(Purpose, Vec<u8>), Refused> {
    admit_as(packet, "postgres")
}

/// The same, with the user under which a standby streams.
pub(super) fn admit_as(packet: &[u8], streams_as: &str) -> Result<(Purpose, Vec<u8>), Refused> {
    if !matches!(parse(packet, &mut Asked::default())?, Some((Packet::Start, _))) {
        return Err(Refused::Stranger("encryption and cancel requests are not supported"));
    }
    let option = |name: &str| {
        let found = options(packet).find(|(given, _)| *given == name.as_bytes());
        found.and_then(|(_, value)| std::str::from_utf8(value).ok()).unwrap_or_default()
    };
    let name = ("application_name", option("application_name"));
    match (option("user"), option("replication")) {
        ("postgres", "true") => {
            let wish = [("user", streams_as), ("replication", "true"), name];
            Ok((Purpose::Log, start(&wish)))
        }
        ("postgres", "") => {
            let wish = [("user", "postgres"), ("database", "postgres"), name];
            Ok((Purpose::Questions, start(&wish)))
        }
        ("postgres", _) => Err(Refused::Stranger("only physical replication is supported")),
        _ => Err(Refused::Stranger("clients connect to PostgreSQL's own port, or to a router")),
    }
}

impl Purpose {
    /// Whether a message of this type and body may go to the server.
    #[must_use]
    pub fn allows(self, kind: u8, body: &[u8]) -> bool {
        let text = || std::str::from_utf8(body).ok()?.strip_suffix('\0');
        match (self, kind) {
            (_, b'X') => true,
            // How far it is, and that it has enough.
            (Purpose::Log, b'd' | b'c') => true,
            (Purpose::Log, b'Q') => text().is_some_and(is_for_the_log),
            (Purpose::Questions, b'Q') => text().is_some_and(|text| QUESTIONS.contains(&text)),
            _ => false,
        }
    }
}

/// The commands of a walreceiver without a slot.
fn is_for_the_log(text: &str) -> bool {
    let number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let lsn = |text: &str| text.parse::<types::Lsn>().is_ok();
    match text.split(' ').collect::<Vec<_>>()[..] {
        ["IDENTIFY_SYSTEM"] => true,
        ["TIMELINE_HISTORY", timeline] => number(timeline),
        ["START_REPLICATION", from, "TIMELINE", timeline] => lsn(from) && number(timeline),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_and_its_daemon_are_let_in_and_nobody_else() {
        let standby = start(&[
            ("user", "postgres"),
            ("database", "replication"),
            ("replication", "true"),
            ("application_name", "replica-1"),
            ("options", "-c session_preload_libraries=mine"),
        ]);
        let (purpose, passed) = admit(&standby).expect("a standby");
        assert_eq!(purpose, Purpose::Log);
        let name = ("application_name", "replica-1");
        assert_eq!(passed, start(&[("user", "postgres"), ("replication", "true"), name]));
        let daemon = start(&[("user", "postgres"), ("database", "orders")]);
        let (purpose, passed) = admit(&daemon).expect("a daemon");
        let name = ("application_name", "");
        assert_eq!(purpose, Purpose::Questions);
        assert_eq!(passed, start(&[("user", "postgres"), ("database", "postgres"), name]));

        for (stranger, code) in [
            (start(&[("user", "me")]), "28000"),
            (start(&[("user", "postgres"), ("replication", "database")]), "28000"),
            (vec![0, 0, 0, 8, 4, 0xd2, 0x16, 0x2f], "28000"), // wants TLS
            (vec![0, 0, 0, 8, 0, 2, 0, 0], "0A000"),
        ] {
            assert_eq!(admit(&stranger).expect_err("a stranger").sqlstate(), code);
        }
    }

    #[test]
    fn only_what_replicas_say_reaches_the_server() {
        let says =
            |purpose: Purpose, text: &str| purpose.allows(b'Q', format!("{text}\0").as_bytes());
        for text in
            ["IDENTIFY_SYSTEM", "TIMELINE_HISTORY 3", "START_REPLICATION 0/3000000 TIMELINE 2"]
        {
            assert!(says(Purpose::Log, text) && !says(Purpose::Questions, text), "{text}");
        }
        for text in QUESTIONS {
            assert!(says(Purpose::Questions, text) && !says(Purpose::Log, text), "{text}");
        }
        for text in [
            "BASE_BACKUP",
            "CREATE_REPLICATION_SLOT s PHYSICAL",
            "START_REPLICATION SLOT s 0/3000000 TIMELINE 2",
            "TIMELINE_HISTORY 3;select 1",
            "START_REPLICATION 0/3000000 TIMELINE",
            "checkpoint;drop table t",
            "CHECKPOINT",
            "",
        ] {
            assert!(!says(Purpose::Log, text) && !says(Purpose::Questions, text), "{text}");
        }
        assert!(!Purpose::Questions.allows(b'Q', b"checkpoint"), "without its end");
        assert!(!Purpose::Questions.allows(b'P', b"\0checkpoint\0\0\0"), "a prepared one");
        assert!(Purpose::Log.allows(b'd', b"r") && !Purpose::Questions.allows(b'd', b"r"));
    }
}
