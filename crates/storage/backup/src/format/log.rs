//! A log object: consecutive whole records of one volume.

use bytes::{BufMut as _, Bytes};
use protocol::Record;
use types::{GroupId, Lsn, Span};
use wire::Change;

use super::fields::{Fields, FormatError, check, put_bytes, put_count};
use crate::time::Time;

const APPLY: u8 = 0;
const PUT: u8 = 1;
const DELETE: u8 = 2;

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogObject {
    /// The record before the first.
    pub after: Span,
    /// The engine's watermark, which covers every record up to the last.
    pub watermark: u64,
    /// The archiver's clock when it had read them all.
    pub archived: Time,
    /// The records; each links to the one before.
    pub records: Vec<Record>,
}

impl LogObject {
    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.after.start.0);
        out.put_u64_le(self.after.end.0);
        out.put_u64_le(self.watermark);
        out.put_i64_le(self.archived.0);
        let mut end = self.after.end;
        for record in &self.records {
            out.put_u64_le(record.span.start.bytes_since(end));
            out.put_u64_le(record.span.end.bytes_since(record.span.start));
            put_count(&mut out, record.parts.len());
            let mut last = &Bytes::new();
            for (group, changes, body) in &record.parts {
                out.put_u32_le(group.0);
                out.put_u8(u8::from(body != last));
                if body != last {
                    put_bytes(&mut out, body);
                }
                last = body;
                put_count(&mut out, changes.len());
                changes.iter().for_each(|change| put_change(&mut out, change));
            }
            end = record.span.end;
        }
        out
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<LogObject, FormatError> {
        let mut fields = Fields(content);
        let after = Span { start: Lsn(fields.u64()?), end: Lsn(fields.u64()?) };
        let (watermark, archived) = (fields.u64()?, Time(fields.u64()?.cast_signed()));
        let mut records: Vec<Record> = Vec::new();
        while !fields.0.is_empty() {
            let before = records.last().map_or(after, |record| record.span);
            records.push(record(&mut fields, before)?);
        }
        Ok(LogObject { after, watermark, archived, records })
    }
}

fn put_change(out: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Apply(key) => {
            out.put_u8(APPLY);
            out.put_slice(&key.0);
        }
        Change::Put(key, content) => {
            out.put_u8(PUT);
            out.put_slice(&key.0);
            put_bytes(out, content);
        }
        Change::Delete { from, to } => {
            out.put_u8(DELETE);
            out.put_slice(&from.0);
            out.put_slice(&to.0);
        }
    }
}

fn record(fields: &mut Fields, before: Span) -> Result<Record, FormatError> {
    let beyond = || FormatError::Malformed("a position is beyond 64 bits");
    let start = before.end.0.checked_add(fields.u64()?).ok_or_else(beyond)?;
    let end = start.checked_add(fields.u64()?).ok_or_else(beyond)?;
    let mut parts: Vec<(GroupId, Vec<Change>, Bytes)> = Vec::new();
    for _ in 0..fields.u32()? {
        let group = GroupId(fields.u32()?);
        check(parts.last().is_none_or(|part| part.0 < group), "a record's groups do not ascend")?;
        let body = match fields.array()? {
            [0] => parts.last().map(|part| part.2.clone()).unwrap_or_default(),
            [1] => fields.bytes()?,
            _ => return Err(FormatError::Malformed("a part has unknown flags")),
        };
        let changes = (0..fields.u32()?).map(|_| change(fields)).collect::<Result<_, _>>()?;
        parts.push((group, changes, body));
    }
    check(start < end && !parts.is_empty(), "a record is empty")?;
    Ok(Record { span: Span { start: Lsn(start), end: Lsn(end) }, prev: before.start, parts })
}

fn change(fields: &mut Fields) -> Result<Change, FormatError> {
    match fields.array()? {
        [APPLY] => Ok(Change::Apply(fields.key()?)),
        [PUT] => Ok(Change::Put(fields.key()?, fields.bytes()?)),
        [DELETE] => Ok(Change::Delete { from: fields.key()?, to: fields.key()? }),
        _ => Err(FormatError::Malformed("a change is of an unknown kind")),
    }
}
