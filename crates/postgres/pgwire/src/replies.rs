//! What a server sends, for a process that answers a few simple queries itself.

/// `AuthenticationOk`, then `ReadyForQuery`.
#[must_use]
pub fn welcome() -> Vec<u8> {
    [message(b'R', &[0; 4]), ready()].concat()
}

/// The whole reply to a simple query: rows of equally many unnamed text columns, then `ReadyForQuery`.
#[must_use]
pub fn result(rows: &[Vec<String>]) -> Vec<u8> {
    /// No name, no table and column number, type `text`, variable length, no modifier, text format.
    const COLUMN: &[u8] = b"\0\0\0\0\0\0\0\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0";
    let count = |row: &Vec<String>| u16::try_from(row.len()).unwrap_or(u16::MAX).to_be_bytes();
    let mut reply = Vec::new();
    if let Some(first) = rows.first() {
        reply.extend(message(b'T', &[&count(first)[..], &COLUMN.repeat(first.len())].concat()));
    }
    for row in rows {
        let mut body = count(row).to_vec();
        for value in row {
            body.extend(length(value.len()));
            body.extend(value.bytes());
        }
        reply.extend(message(b'D', &body));
    }
    reply.extend(message(b'C', format!("SELECT {}\0", rows.len()).as_bytes()));
    reply.extend(ready());
    reply
}

fn ready() -> Vec<u8> {
    message(b'Z', b"I")
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    crate::frames::message(kind, &[body])
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes()
}
