//! The shape of a dialect.

use std::time::Duration;

use innodb::Flavor;

use super::reader::{Pair, Reader};

pub const DURABLE: &str = "a commit is durable only if it waits for the storage nodes";
pub const BINLOG: &str = "recovery and replicas need every transaction in the row binary log";
pub const FILE_CALLS: &str = "Sixfold must see the server's file calls";
pub const FORMAT: &str = "the storage nodes apply redo to plain 16 KiB pages only";
pub const ENCRYPTION: &str = "the storage nodes must read the redo; use --master-key-file on them";
pub const CACHE: &str = "the data directory is a cache that Sixfold builds";
pub const ENGINE: &str = "only InnoDB tables survive a crash";

pub struct Dialect {
    /// The server's name in messages.
    pub name: &'static str,
    pub flavor: Flavor,
    /// The number of its volumes' format, in their manifests.
    pub format: u32,
    pub distribution: Distribution,
    pub options: Options,
    pub sql: Sql,
    pub reader: Reader,
    /// Whether a program of its own repairs and upgrades the system tables (rule M18).
    pub has_upgrade_program: bool,
    /// Whether it looks for its directory of temporary files before it has changed to the data directory.
    pub starts_in_data: bool,
    /// A server that takes longer to shut down is killed, which loses nothing.
    pub stops_within: Duration,
    /// Whether its undo logs are in the system tablespace.
    pub has_undo_in_system: bool,
    /// Whether a starting server reads its oldest binary log, and not only the newest (rule M9).
    pub reads_oldest_binlog: bool,
    /// The files that tell this server from others in replication. A copy of the volume must not keep them.
    pub identity_files: &'static [&'static [u8]],
    /// How many pages at the start of this tablespace a starting server is likely to read.
    pub pages_read_at_start: fn(u32) -> u32,
}

/// The server's programs.
pub struct Distribution {
    /// Each supported series, oldest first, and its first supported release.
    pub series: [(&'static str, u32); 2],
    /// Whether this line from `--version` is of a release build of this server.
    pub is_release_build: fn(&str) -> bool,
    /// The variable that names the server's file, and where that is otherwise. `SERIES` stands for the series.
    pub variable: &'static str,
    pub places: &'static [&'static str],
    pub advice: &'static str,
    /// The script that makes a new database, unless the server does that itself.
    pub installer: Option<&'static str>,
    /// The command-line client, and its options for TLS without a check of the certificate.
    pub client: (&'static str, &'static [&'static str]),
    /// The functions that it must take from the C library, separated by spaces. Otherwise it brings its own.
    pub imports: &'static str,
}

/// Whether the server lets `SET` change a variable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Change {
    AtStart,
    /// The preload library makes it read-only.
    AtRunTime,
}

/// The server's options (rule M4).
pub struct Options {
    /// Name, value, when it could change, and why it must not.
    pub fixed: &'static [(&'static str, &'static str, Change, &'static str)],
    /// Options that the daemon sets itself or that must stay unset, and why.
    pub reserved: &'static [(&'static [&'static str], &'static str)],
    /// What a user may change.
    pub defaults: &'static [Pair],
    /// A series, and those of the options above that only it has.
    pub only_in: &'static [Pair],
    /// A user's setting, and the default without which the server would not start with it.
    pub implied: &'static [(Pair, Pair)],
    /// The options of a plugin that Aurora has built in, so that any option with its name loads it.
    pub audit: Option<[Pair; 2]>,
    /// The option for the size of a log that cannot be resized.
    pub log_size: Option<&'static str>,
    /// For a writer, which may replicate from a server outside the cluster.
    pub writer: &'static [Pair],
    /// For the server that makes a new database.
    pub creation: &'static [Pair],
    /// An option that must keep the value with which the database was made.
    pub permanent: Option<&'static str>,
    /// A switch without which the stored grants would allow more, so that a copy of the volume inherits it. `SET` refuses it.
    pub inherited: Option<&'static str>,
    pub without_binlog: &'static [&'static str],
    /// For a server that must not replicate from others, and for one that takes no clients either.
    pub held: &'static str,
    pub without_clients: &'static [&'static str],
    /// For the stock server that finishes an export.
    pub export: &'static [&'static str],
    /// Whether the event scheduler runs unless it is turned off.
    pub runs_events: bool,
    /// The series in which a server has no certificate unless it is required, and would otherwise make one at every
    /// start. `None` if the database has one of its own.
    pub certificate_optional_in: Option<&'static str>,
}

/// The daemon's statements.
pub struct Sql {
    /// Fails after it has passed all of the preload library's hooks.
    pub probe: &'static str,
    /// Whether a text is a stored password, and what one looks like.
    pub is_password_hash: fn(&str) -> bool,
    pub password_hash_form: &'static str,
    /// Removes the installer's accounts. One statement a line.
    pub remove_first_accounts: &'static str,
    /// Given a user's name, a host and a stored password, makes an administrator of a new database. One statement a line.
    pub first_administrator: fn(&str, &str, &str) -> String,
    /// The same for a running server, which may have that account.
    pub administrator: fn(&str, &str, &str) -> String,
    pub reload_certificate: &'static str,
    /// Makes a compound statement fit to be sent together with others.
    pub compound: fn(&str) -> String,
    /// Given a procedure's name and the rest of its definition, replaces it.
    pub replace_procedure: fn(&str, &str) -> Vec<String>,
    pub has_activation: &'static str,
    /// The names of the channels from other servers, in the first column, and the statement that starts them.
    pub sources: &'static str,
    pub start_sources: &'static str,
    /// Removes the channel that has filled an imported volume, unless deleting its files does that.
    pub forget_import: Option<&'static str>,
    /// The scheduled events as `db` and `name`, and their `status`.
    pub events: &'static str,
    /// Gives 2 if the retention's procedures are there.
    pub has_retention: &'static str,
    /// The options of the retention's table, and the statement that stores `hours` in it without logging that.
    pub retention_engine: &'static str,
    /// With whose privileges the retention is set, and the statements that give the definer those.
    pub retention_security: &'static str,
    pub grant_retention: &'static [&'static str],
    pub store_retention: &'static str,
    /// Makes recovery independent of the binary log, and empties that.
    pub reset_binlog: &'static str,
    /// Waits until all binary logs are copied (rule M9), and has the server write what it can.
    pub before_verifying: &'static str,
    /// The libraries that the server loads, each with its purpose.
    pub libraries: &'static str,
    /// For `insight`: counters by name, the sessions, and who holds the row that a session waits for.
    pub counts: &'static str,
    pub sessions: &'static str,
    pub row_locks: &'static str,
    /// Gives the place in the writer's binary log at which an export ends, and what to tell the user about that.
    pub export_position: &'static str,
    pub export_advice: fn(&str) -> String,
}
