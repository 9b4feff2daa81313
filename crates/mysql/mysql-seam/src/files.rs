//! Which names in a data directory mean something to the server. Pure.

/// Where MariaDB 11.8 buffers large transactions. It is cleared at every start.
pub const SCRATCH: &[u8] = b"#binlog_cache_files";

const TOP_LEVEL: &str = "aria_log binlog. ddl_recovery ib_ ibdata ibtmp relay. tc.log undo0";
const TOP_LEVEL_ENDINGS: &str = ".index .info";
const ENDINGS: &str =
    ".CSM .CSN .CSV .frm .ibd .isl .MAD .MAI .MYD .MYI .opt .par .TMD .TMM .TRG .TRN";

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
