//! The events that only MySQL causes. They travel among the others, in their order, and count as events.

use innodb::log::PageId;

use crate::messages::{Event, frame, number};

const IMAGE: u8 = 0x40;
const CHECKPOINT: u8 = 0x41;

/// See the module's description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MysqlEvent<'a> {
    /// A page whose content is not in the redo (`innodb` I7).
    Image {
        id: PageId,
        content: &'a [u8],
        /// The path of its tablespace, if this is the first write to a new file. Otherwise it is empty.
        new_path: &'a [u8],
    },
    /// The server has stored the counters that it logged before this position (`innodb` I8).
    Checkpoint(u64),
}

impl<'a> MysqlEvent<'a> {
    /// Appends the event's frame.
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            MysqlEvent::Image { id, content, new_path } => {
                let place = (u64::from(id.space) << 32 | u64::from(id.page)).to_le_bytes();
                let path_bytes = (new_path.len() as u32).to_le_bytes();
                frame(out, &[&[IMAGE], &place, &path_bytes, new_path, content]);
            }
            MysqlEvent::Checkpoint(at) => frame(out, &[&[CHECKPOINT], &at.to_le_bytes()]),
        }
    }

    /// Decodes a frame's content, if it is one of these.
    #[must_use]
    pub fn decode(frame: &'a [u8]) -> Option<MysqlEvent<'a>> {
        let (tag, mut rest) = frame.split_first()?;
        match (*tag, number(&mut rest)?) {
            (IMAGE, place) => Some(MysqlEvent::Image {
                id: PageId { space: (place >> 32) as u32, page: place as u32 },
                new_path: Event::take_frame(&mut rest)?,
                content: rest,
            }),
            (CHECKPOINT, at) => Some(MysqlEvent::Checkpoint(at)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_survive_their_encoding_and_are_no_others() {
        let id = PageId { space: u32::MAX - 1, page: 7 };
        let image = |new_path| MysqlEvent::Image { id, content: b"page", new_path };
        for event in [image(b""), image(b"shop/t.ibd"), MysqlEvent::Checkpoint(1 << 40)] {
            let mut bytes = Vec::new();
            event.encode(&mut bytes);
            assert_eq!(MysqlEvent::decode(&bytes[4..]), Some(event));
            assert_eq!(Event::decode(&bytes[4..]), None);
        }
    }
}
