//! One prepared statement, and how to prepare it again so that it keeps its types (F8).

use pgwire::frames::{body, kind, message, string};

use super::Message;

/// Bytes after a column's name in `RowDescription`: table, column number, type, size, modifier and format.
const COLUMN_BYTES: usize = 18;
/// The type, its size and its modifier among them.
const COLUMN_TYPE: std::ops::Range<usize> = 6..16;

/// The settings that decide what a statement's bytes mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Syntax {
    pub has_backslash_strings: bool,
    /// The name of `client_encoding`, padded.
    pub encoding: [u8; 16],
}

/// A server's answer to `Describe`.
#[derive(Clone, Debug, Default)]
pub(super) struct Description {
    /// The body of `ParameterDescription`.
    parameters: Option<Vec<u8>>,
    /// The body of `RowDescription`; empty for `NoData`.
    columns: Option<Vec<u8>>,
}

impl Description {
    /// Takes a reply; returns whether it belongs to a description.
    pub fn add(&mut self, reply: &[u8]) -> bool {
        match kind(reply) {
            b't' => self.parameters = Some(body(reply).to_vec()),
            b'T' | b'n' => self.columns = Some(body(reply).to_vec()),
            _ => return false,
        }
        true
    }

    /// The names and types of the result, which is what PostgreSQL does not let change.
    fn result(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.columns.as_deref().and_then(|body| body.get(2..)).unwrap_or_default();
        std::iter::from_fn(move || {
            let name = string(rest, 0);
            let (fields, after) = rest.get(name.len() + 1..)?.split_at_checked(COLUMN_BYTES)?;
            rest = after;
            Some((name, &fields[COLUMN_TYPE]))
        })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub parse: Message,
    /// By the server that parsed it first.
    pub description: Description,
    pub syntax: Syntax,
    /// Orders a session's statements by their creation.
    pub number: u64,
}

impl Statement {
    /// A `Parse` that states every parameter's type, and a `Describe`. None if the text would now mean something else.
    pub fn repeat(&self, syntax: Syntax) -> Option<[Vec<u8>; 2]> {
        let original = body(&self.parse.bytes);
        let (name, text) = (string(original, 0), string(original, 1));
        let has_other_strings = syntax.has_backslash_strings != self.syntax.has_backslash_strings;
        if has_other_strings && text.contains(&b'\\')
            || syntax.encoding != self.syntax.encoding && !text.is_ascii()
        {
            return None;
        }
        let parse = match &self.description.parameters {
            Some(types) => message(b'P', &[name, b"\0", text, b"\0", types]),
            None => self.parse.bytes.to_vec(),
        };
        Some([parse, describe(name)])
    }

    /// Whether a server that describes it like this gives the result that the client expects.
    pub fn fits(&self, other: &Description) -> bool {
        self.description.columns.is_none() || self.description.result().eq(other.result())
    }
}

pub(super) fn describe(name: &[u8]) -> Vec<u8> {
    message(b'D', &[b"S", name, b"\0"])
}

pub(super) fn close(name: &[u8]) -> Vec<u8> {
    message(b'C', &[b"S", name, b"\0"])
}
