//! Which names in a data directory mean something to the server. Pure.

use innodb::Flavor;

/// Where MariaDB 11.8 buffers large transactions. It is cleared at every start.
pub const SCRATCH: &[u8] = b"#binlog_cache_files";

const TOP_LEVEL: &str =
    "aria_log binlog. ddl_recovery ib_ ibdata ibtmp relay. tc.log undo0 undo_ #ib_ #clone";
const TOP_LEVEL_ENDINGS: &str = ".index .info .cnf .pem";
const ENDINGS: &str =
    ".CSM .CSN .CSV .frm .ibd .isl .MAD .MAI .MYD .MYI .opt .par .sdi .TMD .TMM .TRG .TRN";

/// What a path in the data directory is to the volume.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// MariaDB's log, a ring that never changes its name or size.
    RingLog,
    /// One of MySQL's log files, which it creates, renames and deletes as it goes.
    LogSegment,
    /// A tablespace, which travels as redo.
    Space,
    /// The data directory itself, a folder for what is not in the volume, or a note that the server writes at every start.
    Local,
    Temporary,
    /// Any other file or directory. It travels as events.
    Carried,
    /// It must not be created.
    Refused,
}

/// The role of a path, without a slash at its end.
#[doc(hidden)]
#[must_use]
pub fn role(flavor: Flavor, path: &[u8]) -> Role {
    let is_in = |folder: &str| {
        path.strip_prefix(folder.as_bytes()).is_some_and(|rest| rest.starts_with(b"/"))
    };
    let is_tablespace = path.ends_with(b".ibu") || path.ends_with(b".ibd");
    match (flavor, path) {
        (_, b"" | SCRATCH) => Role::Local,
        (_, b"ibtmp1") => Role::Temporary,
        (_, b"ibdata1") => Role::Space,
        (Flavor::Mariadb, b"ib_logfile0") => Role::RingLog,
        (Flavor::Mariadb, b"ib_logfile101") => Role::Refused,
        (Flavor::Mariadb, _) if path.starts_with(SCRATCH) => Role::Temporary,
        (Flavor::Mysql, b"#innodb_redo" | b"#innodb_temp" | b"mysql_upgrade_history") => {
            Role::Local
        }
        (Flavor::Mysql, b"undo_001" | b"undo_002") => Role::Space,
        // These folders are not in the volume.
        (Flavor::Mysql, _) if is_tablespace && (is_in("#innodb_redo") || is_in("#innodb_temp")) => {
            Role::Refused
        }
        (Flavor::Mysql, _) if is_in("#innodb_redo") => Role::LogSegment,
        (Flavor::Mysql, _) if is_in("#innodb_temp") => Role::Temporary,
        (Flavor::Mysql, _) if is_tablespace => Role::Space,
        _ if path.ends_with(b".ibd") => Role::Space,
        _ => Role::Carried,
    }
}

/// Whether the server could take the file at this path for a part of the database.
#[must_use]
pub fn is_reserved(path: &[u8]) -> bool {
    // Definitions are replaced through copies with these marks.
    let path = path.strip_suffix(b"~").or(path.strip_suffix(b"-")).unwrap_or(path);
    let has_ending =
        |endings: &str| endings.split(' ').any(|ending| path.ends_with(ending.as_bytes()));
    if path.contains(&b'/') {
        return has_ending(ENDINGS);
    }
    let is_relay_log = path.starts_with(b"relay-") && path.last().is_some_and(u8::is_ascii_digit);
    is_relay_log
        || has_ending(TOP_LEVEL_ENDINGS)
        || TOP_LEVEL.split(' ').any(|start| path.starts_with(start.as_bytes()))
}

/// Whether InnoDB would not start beside a database of this name.
#[must_use]
pub fn is_reserved_database(name: &[u8]) -> bool {
    match name {
        [b'u', b'n', b'd', b'o', b'0'..=b'1', b'0'..=b'9', b'0'..=b'9'] => true,
        _ => name.starts_with(b"ib_logfile"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_its_role_only_for_its_own_server() {
        let roles = |path: &str| {
            [Flavor::Mariadb, Flavor::Mysql].map(|flavor| role(flavor, path.as_bytes()))
        };
        assert_eq!(roles("shop/t.ibd"), [Role::Space; 2]);
        assert_eq!(roles("undo_001"), [Role::Carried, Role::Space]);
        assert_eq!(roles("undo_1_trunc.log"), [Role::Carried; 2]);
        assert_eq!(roles("ib_logfile0"), [Role::RingLog, Role::Carried]);
        assert_eq!(roles("#innodb_redo/#ib_redo7_tmp"), [Role::Carried, Role::LogSegment]);
        assert_eq!(roles("#innodb_temp/temp_1.ibt"), [Role::Carried, Role::Temporary]);
        assert_eq!(roles("#innodb_temp/more.ibu"), [Role::Carried, Role::Refused]);
    }

    #[test]
    fn exports_and_logs_may_have_ordinary_names() {
        for name in ["shop/export.csv", "slow.log", "shop/binlog.txt", "mysql_upgrade_info"] {
            assert!(!super::is_reserved(name.as_bytes()), "{name}");
        }
        for name in ["ib_logfile1", "binlog.000099", "shop/t.frm~", "shop/db.opt", "relay-a.000002"]
        {
            assert!(super::is_reserved(name.as_bytes()), "{name}");
        }
    }
}
