//! Messages that name what Sixfold refuses, for errors in which the server does not. Pure. The statement has failed
//! already, so a wrong guess about its text costs only the wording.

const CANNOT_CREATE_TABLE: u32 = 1005;
const ENGINE_ERROR: u32 = 1030;
const WRONG_ARGUMENTS: u32 = 1210;
const CANNOT_SEND_BINLOG: u32 = 1236;
const PREVENTED_BY_OPTION: u32 = 1290;
const ENGINE_MESSAGE: u32 = 1296;
const NO_BINLOG: u32 = 1381;
const ILLEGAL_OPTION: u32 = 1478;
/// InnoDB's errors about tablespaces, and its internal error.
const TABLESPACE_ERRORS: std::ops::RangeInclusive<u32> = 1808..=1815;

const ENGINES: &str = "Archive Aria Blackhole Connect CSV Federated Heap Memory Merge Mroonga MRG_MyISAM MyISAM \
                       OQGraph RocksDB S3 Sphinx Spider";

/// A better message for the server's error `code`. `statement` is called only for errors that may have one.
pub fn explain<'a>(
    code: u32,
    message: &[u8],
    statement: impl FnOnce() -> &'a [u8],
) -> Option<String> {
    let says = |text: &str| message.windows(text.len()).any(|part| part == text.as_bytes());
    match code {
        WRONG_ARGUMENTS => {
            let option = ["DATA DIRECTORY", "INDEX DIRECTORY"].into_iter().find(|name| says(name))?;
            Some(format!("{option} is not supported: Sixfold stores every table in its volume; remove the option"))
        }
        PREVENTED_BY_OPTION if says("NO_ENGINE_SUBSTITUTION") => {
            let statement = statement();
            let engine = ENGINES.split(' ').find(|engine| has(statement, "ENGINE", engine));
            let what = engine.map_or("An ENGINE other than InnoDB".to_owned(), |name| format!("ENGINE={name}"));
            Some(format!("{what} is not supported: on Sixfold only InnoDB tables are durable; use ENGINE=InnoDB"))
        }
        PREVENTED_BY_OPTION if says("read-only") => {
            let statement = statement();
            let shows = |word: &str| has(statement, "SHOW", word);
            if ["MASTER", "BINARY", "BINLOG"].into_iter().any(shows) {
                return Some("A replica has no binary log; use the writer endpoint, or read @@gtid_slave_pos".to_owned());
            }
            ["SLAVE", "REPLICA", "ALL"].into_iter().any(shows).then(|| {
                "The lag of this replica is unknown, because the storage nodes do not answer it or its region is behind the primary; \
                 see `sixfold status` and `sixfold global status`".to_owned()
            })
        }
        NO_BINLOG | CANNOT_SEND_BINLOG if code == NO_BINLOG || says("is not open") => Some(
            "This server has no binary log; remove its parameter log_bin=OFF and reboot it".to_owned(),
        ),
        CANNOT_CREATE_TABLE | ILLEGAL_OPTION => has(statement(), "ENCRYPTED", "YES").then(|| {
            "ENCRYPTED=YES is not supported: Sixfold's storage nodes must read the redo; give them --master-key-file instead".to_owned()
        }),
        _ if matches!(code, ENGINE_ERROR | ENGINE_MESSAGE) || TABLESPACE_ERRORS.contains(&code) => {
            has(statement(), "IMPORT", "TABLESPACE").then(|| {
                "IMPORT TABLESPACE is not supported: it writes no redo for Sixfold to store; load a dump instead".to_owned()
            })
        }
        _ => None,
    }
}

/// Whether these two words follow each other, with any punctuation between them.
pub(crate) fn has(statement: &[u8], first: &str, second: &str) -> bool {
    let words = statement.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    let words = words.filter(|word| !word.is_empty());
    words.clone().zip(words.skip(1)).any(|(word, next)| {
        word.eq_ignore_ascii_case(first.as_bytes()) && next.eq_ignore_ascii_case(second.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_its_cause_and_other_errors_keep_their_message() {
        let substitution = "running with the NO_ENGINE_SUBSTITUTION option";
        for (code, message, statement, begins) in [
            (
                1290,
                substitution,
                "create table t (engine int) engine = 'myisam'",
                Some("ENGINE=MyISAM"),
            ),
            (1290, substitution, "CREATE TABLE t (id INT)", Some("An ENGINE other")),
            (1290, "running with the --read-only option", "CREATE TABLE t ENGINE=Aria", None),
            (1290, "running with the --read-only option", "show slave status", Some("The lag")),
            (1290, "running with the --read-only option", "SHOW MASTER STATUS", Some("A replica")),
            (1236, "Binary log is not open", "", Some("This server has no binary log")),
            (1236, "Could not find first log file name", "", None),
            (1210, "Incorrect arguments to DATA DIRECTORY", "", Some("DATA DIRECTORY")),
            (1210, "Incorrect arguments to EXECUTE", "", None),
            (1005, "errno: 140", "CREATE TABLE t (id INT) `ENCRYPTED`=yes", Some("ENCRYPTED=YES")),
            (1005, "errno: 150", "CREATE TABLE t (encrypted INT)", None),
            (1813, "", "ALTER TABLE t IMPORT\nTABLESPACE", Some("IMPORT TABLESPACE")),
            (1146, "no such table", "ALTER TABLE t IMPORT TABLESPACE", None),
        ] {
            let said = explain(code, message.as_bytes(), || statement.as_bytes());
            assert_eq!(said.is_some(), begins.is_some(), "{statement}");
            assert!(said.zip(begins).is_none_or(|(said, begins)| said.starts_with(begins)));
        }
    }
}
