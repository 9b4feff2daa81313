//! Any bytes as a binary log, a statement or a table definition: a verdict, in bounded memory.
//!
//! The parsers are included as files, because they are private or their crates are large.

#![no_main]
#![expect(dead_code, reason = "only parsing is fuzzed")]

extern crate self as mywire;

#[path = "../../crates/mysql/mysql/src/replica/binlog.rs"]
mod binlog;
#[path = "../../crates/mysql/mysql/src/replica/clock.rs"]
mod clock;
#[path = "../../crates/mysql/mysql/src/events.rs"]
mod events;
#[path = "../../crates/mysql/mysql-seam/src/refusal.rs"]
mod refusal;
#[path = "../../crates/mysql/mywire/src/sql.rs"]
mod sql;
#[path = "../../crates/mysql/mysql/src/replica/statements.rs"]
mod statements;
#[path = "../../crates/mysql/mysql-seam/src/tables.rs"]
mod tables;

use binlog::Splitter;
use fuzz::within;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    within(8192 + 256 * bytes.len(), || {
        let mut splitter = Splitter::default();
        let pieces: Option<Vec<_>> = bytes.chunks(7).map(|piece| splitter.take(piece)).collect();
        let whole = Splitter::default().take(bytes);
        assert_eq!(pieces.map(|groups| groups.into_iter().flatten().collect()), whole);
        assert!(sql::statements(bytes).concat().len() <= bytes.len());
        statements::judge(bytes);
        clock::Clock::default().renumber(1, &mut bytes.to_vec());
        let mut changes = events::Changes::default();
        bytes.split(|byte| *byte == 0xff).for_each(|event| _ = changes.add(event));
        assert!(changes.inexact.is_subset(&changes.tables));
        assert!(tables::refusal(b"shop/t.frm", bytes).is_none() || bytes[0] == 0xfe);
    });
});
