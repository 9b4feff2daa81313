//! What the library says about statements. Notes travel among the events, in their order, and count as events.

const BEGIN: u8 = 0x80;
const UNLOGGED: u8 = 0x81;
const END: u8 = 0x82;

/// A step of the statement that the thread with this number runs. Ordinary transactions send none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Note {
    /// From here on, the tables and the binary log may disagree.
    Begin(u64),
    /// It changes something that the binary log will not have.
    Unlogged(u64),
    /// All of its effects are in earlier events.
    End(u64),
}

impl Note {
    /// Appends the note's frame.
    pub fn encode(self, out: &mut Vec<u8>) {
        let (tag, thread) = match self {
            Note::Begin(thread) => (BEGIN, thread),
            Note::Unlogged(thread) => (UNLOGGED, thread),
            Note::End(thread) => (END, thread),
        };
        crate::messages::frame(out, &[&[tag], &thread.to_le_bytes()]);
    }

    /// Decodes a frame's content, if it is a note.
    #[must_use]
    pub fn decode(content: &[u8]) -> Option<Note> {
        let (tag, thread) = content.split_first()?;
        let thread = u64::from_le_bytes(thread.try_into().ok()?);
        match *tag {
            BEGIN => Some(Note::Begin(thread)),
            UNLOGGED => Some(Note::Unlogged(thread)),
            END => Some(Note::End(thread)),
            _ => None,
        }
    }
}
