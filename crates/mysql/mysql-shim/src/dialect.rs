//! What differs between the two servers. The rest of the library asks this table, and never which server it is in.

use innodb::Flavor;
use innodb::mysql::log::Position;
use libc::mode_t;
use mysql_seam::Setup;

use crate::log::capture::Capture;
use crate::shim::Shim;
use crate::{aurora, log, mysql, sessions};

pub struct Dialect {
    pub flavor: Flavor,
    pub capture: fn(&Setup) -> Box<dyn Capture>,
    /// Turns a page's LSN into the unit in which the stream counts redo.
    pub position_of: fn(u64) -> u64,
    /// One page write in so many is compared with storage. Zero stands for none.
    pub compared_one_in: u64,
    /// The permissions with which the server creates the target of `INTO OUTFILE`.
    pub export_mode: mode_t,
    /// Whether the server may believe that it can punch holes into a tablespace, and so compress pages as it writes them.
    pub compresses_pages: bool,
    /// Whether any statement would make it write to the volume through `stdio`, which this library cannot follow.
    pub writes_through_stdio: bool,
    /// Runs before the server's `main`, with the instance's name.
    pub declare: fn(&str),
    /// Runs once, after the server has set up its engines, and before any client, event or replication thread.
    pub install: fn(&'static Shim),
    /// Runs before the server reads a client's login.
    pub before_login: fn(),
    /// Runs before the server sends anything to a client.
    pub before_reply: fn(&Shim),
    /// Why the server must not create a file with this path in the volume.
    pub refusal_of_file: fn(&[u8]) -> Option<&'static str>,
    /// Whether this thread's sync of the redo log may return at once, because a later wait covers it (`mysql` M1).
    pub may_defer_sync: fn() -> bool,
    /// Whether this thread's reply has to wait for the syncs that other threads have deferred.
    pub relies_on_deferred_sync: fn() -> bool,
}

const MARIADB: Dialect = Dialect {
    flavor: Flavor::Mariadb,
    capture: |setup| Box::new(log::mariadb::Log::new(setup)),
    position_of: |lsn| lsn,
    compared_one_in: 0,
    export_mode: 0o644,
    compresses_pages: true,
    writes_through_stdio: false,
    declare: aurora::declare,
    install: sessions::install,
    before_login: sessions::generated::wait_until_learned,
    before_reply: sessions::before_reply,
    refusal_of_file: |_| None,
    may_defer_sync: || sessions::phase::get() == sessions::phase::Phase::Committing,
    relies_on_deferred_sync: || false,
};

const MYSQL: Dialect = Dialect {
    flavor: Flavor::Mysql,
    capture: |setup| Box::new(log::mysql::Log::new(setup)),
    position_of: |lsn| Position::of_lsn(lsn).0,
    compared_one_in: 256,
    export_mode: 0o640,
    compresses_pages: false,
    writes_through_stdio: true,
    declare: mysql::declare,
    install: mysql::install,
    before_login: || {},
    before_reply: |_| {},
    refusal_of_file: mysql::refusals::of_file,
    may_defer_sync: || true,
    relies_on_deferred_sync: || !mysql::events::commits_through_binlog(),
};

/// The dialect of the server that the daemon has started.
pub fn of_this_process() -> &'static Dialect {
    match Flavor::of_version(&std::env::var(mysql_seam::RELEASE).unwrap_or_default()) {
        Flavor::Mariadb => &MARIADB,
        Flavor::Mysql => &MYSQL,
    }
}
