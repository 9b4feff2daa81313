//! The engine that storage nodes run for MariaDB volumes.

use types::{Engine, EngineError, PageKey, Span};

use crate::body::Body;
use crate::error::{Error, Result};
use crate::keys::{CHUNK_BYTES, Key};
use crate::{mysql, page};

/// Applies redo to InnoDB's pages, and writes to the chunks of other files.
#[derive(Clone, Copy, Debug, Default)]
pub struct InnoDb;

impl Engine for InnoDb {
    fn apply(
        &self,
        key: &PageKey,
        page: &mut Vec<u8>,
        span: Span,
        body: &[u8],
    ) -> std::result::Result<(), EngineError> {
        apply(key, page, body).map_err(|error| EngineError {
            key: self.describe(key),
            span,
            what: error.to_string(),
        })
    }

    fn replaces(&self, key: &PageKey, body: &[u8]) -> bool {
        match (Key::decode(key), Body::decode(body)) {
            (Some(Key::Page(id)), Ok(Body::Redo { records, .. })) => page::replaces(id, records),
            (Some(Key::Page(id)), Err(_)) => mysql::body::decode(body)
                .is_some_and(|(_, records)| mysql::page::replaces(id, records)),
            (Some(Key::Chunk(..)), Ok(Body::Write { bytes, .. })) => bytes.len() == CHUNK_BYTES,
            _ => false,
        }
    }

    fn supported_versions(&self) -> Vec<(String, String)> {
        ["10.11", "11.8", "8.4", "9.7"].map(|series| ("mysql".to_owned(), series.to_owned())).into()
    }

    fn describe(&self, key: &PageKey) -> String {
        match Key::decode(key) {
            Some(Key::Page(id)) => format!("InnoDB tablespace {} page {}", id.space, id.page),
            Some(Key::Chunk(file, chunk)) => format!("file {file} chunk {chunk}"),
            Some(other) => format!("{other:?}"),
            None => key.to_string(),
        }
    }
}

fn apply(key: &PageKey, content: &mut Vec<u8>, body: &[u8]) -> Result<()> {
    let in_chunk = |length: u64| {
        let length = usize::try_from(length).ok().filter(|length| *length <= CHUNK_BYTES);
        length.ok_or(Error::Malformed("a write lies outside its chunk"))
    };
    let key = Key::decode(key);
    if let (Some(Key::Page(id)), Some((end_lsn, records))) = (key, mysql::body::decode(body)) {
        return mysql::page::apply(id, content, records, end_lsn);
    }
    match (key, Body::decode(body)?) {
        (Some(Key::Page(id)), Body::Redo { end_lsn, records }) => {
            page::apply(id, content, records, end_lsn)?;
        }
        (Some(Key::Chunk(..)), Body::Write { at, bytes }) => {
            let end = in_chunk(at.saturating_add(bytes.len() as u64))?;
            content.resize(end.max(content.len()), 0);
            content[end - bytes.len()..end].copy_from_slice(bytes);
        }
        (Some(Key::Chunk(..)), Body::Resize(length)) => content.resize(in_chunk(length)?, 0),
        _ => return Err(Error::Mismatch("the record is for another kind of page")),
    }
    Ok(())
}
