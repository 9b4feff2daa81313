//! The longest record that storage takes.

use wire::Change;

/// A record's part travels in one batch, and nodes refuse a longer one than they would store.
///
/// # Errors
/// When the record is too long.
pub fn check_length(record: &protocol::Record) -> anyhow::Result<()> {
    /// Room for what a batch says beside a part's bytes.
    const ROOM: usize = 1 << 20;
    /// What a change takes that has no content.
    const BARE: usize = 64;
    let bytes = |change: &Change| match change {
        Change::Put(_, content) => BARE + content.len(),
        _ => BARE,
    };
    let parts = record.parts.iter();
    let lengths =
        parts.map(|(_, changes, body)| body.len() + changes.iter().map(bytes).sum::<usize>());
    let longest = lengths.max().unwrap_or(0);
    anyhow::ensure!(
        longest + ROOM <= types::BATCH_BYTES_MAX,
        "record {} has {longest} bytes; the longest that storage takes has {}",
        record.span,
        types::BATCH_BYTES_MAX - ROOM
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::{GroupId, Lsn, Span};

    use super::*;

    #[test]
    fn a_record_that_no_batch_can_carry_is_named_instead_of_sent_for_ever() {
        let record = |length: usize| protocol::Record {
            span: Span { start: Lsn(8), end: Lsn(16) },
            prev: Lsn(0),
            parts: vec![(GroupId(0), vec![], Bytes::from(vec![0; length]))],
        };
        assert!(check_length(&record(32 << 20)).is_ok());
        let error = check_length(&record(64 << 20)).expect_err("too long").to_string();
        assert!(error.contains("[0/8, 0/10)"), "{error}");
    }
}
