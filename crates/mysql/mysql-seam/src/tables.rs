//! Which table definitions a volume can store, and which become InnoDB's. Pure.

use std::ffi::CStr;

use crate::refusal::has;

/// Their tables keep the engines that the server expects.
pub const SYSTEM_DATABASES: [&CStr; 3] = [c"mysql", c"sys", c"performance_schema"];
/// Engines that only store rows, so that InnoDB can take their place. The first three never hold a system table.
const REPLACEABLE: [&str; 6] = ["MyISAM", "Memory", "Heap", "Aria", "CSV", "Archive"];
/// Engines whose tables would behave differently as InnoDB's.
const SPECIAL: &str = "Blackhole Connect Federated Merge MRG_MyISAM OQGraph S3 Sphinx Spider";

/// The header of a `.frm` file: its size, and where it has the options.
const HEADER_BYTES: usize = 64;
const ENGINE_AT: usize = 3;
const ROW_FORMAT_AT: usize = 40;
const PARTITION_ENGINE_AT: usize = 61;
const KEY_BLOCK_SIZE_AT: usize = 62;
const INNODB: u8 = 12;
const PARTITIONED: u8 = 20;
const COMPRESSED: u8 = 3;

/// How the server is made to use InnoDB for one statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Substitution {
    /// Whether it happens under `NO_ENGINE_SUBSTITUTION` too.
    pub in_every_mode: bool,
    /// Whether InnoDB is to ignore the other engine's options, such as `ROW_FORMAT=FIXED`.
    pub is_lenient: bool,
}

/// For a statement that defines a permanent table. [`refusal`] catches a wrong guess about its text.
#[must_use]
pub fn substitution(is_system: bool, statement: &[u8]) -> Option<Substitution> {
    let is_named = |engine: &str| has(statement, "ENGINE", engine);
    if is_system && !REPLACEABLE[..3].iter().copied().any(is_named) {
        return None;
    }
    Some(Substitution {
        in_every_mode: !SPECIAL.split(' ').any(is_named),
        is_lenient: REPLACEABLE.into_iter().any(is_named),
    })
}

/// The error number and message for a `.frm` file that must not be written. The server writes that file before the
/// engine creates anything.
#[must_use]
pub fn refusal(path: &[u8], content: &[u8]) -> Option<(u32, &'static str)> {
    let header = content.get(..HEADER_BYTES).filter(|header| header.starts_with(&[0xfe, 1]))?;
    let engine =
        header[if header[ENGINE_AT] == PARTITIONED { PARTITION_ENGINE_AT } else { ENGINE_AT }];
    if engine != INNODB {
        let message = "An ENGINE other than InnoDB is not supported: on Sixfold only InnoDB tables are durable; use ENGINE=InnoDB";
        let database = path.split(|byte| *byte == b'/').next()?;
        return SYSTEM_DATABASES
            .iter()
            .all(|system| system.to_bytes() != database)
            .then_some((1290, message));
    }
    // InnoDB ignores other sizes, and any size beside another explicit row format.
    let has_size = matches!(header[KEY_BLOCK_SIZE_AT..], [1 | 2 | 4 | 8 | 16, 0]);
    let is_default = matches!(header[ROW_FORMAT_AT], 0 | 0xff);
    let message = "ROW_FORMAT=COMPRESSED and KEY_BLOCK_SIZE are not supported: Sixfold's storage nodes compress all pages; remove the option";
    (header[ROW_FORMAT_AT] == COMPRESSED || is_default && has_size).then_some((4047, message))
}
