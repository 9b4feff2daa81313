//! The simulator's engine: a page is a digest of everything that was done to it, in order, so that a
//! part lost, repeated or out of place shows in every later version.

use types::{Engine, EngineError, PageKey, Span};

/// First byte of a body that leaves nothing of the page's earlier content.
pub const REPLACES: u8 = 1;

/// Of the records of the keys that [`refuses`] picks, one in so many is refused.
const REFUSED_ONE_IN: u64 = 8;

/// Whether the engine fails on this record, as a defect in redo would: on every node alike. Only one key in eight has
/// such records, because a page that cannot be built hides what else happens to it.
fn refuses(key: &PageKey, span: Span) -> bool {
    key.0[19] % 8 == 5 && (mix(0, &span.end.0.to_le_bytes()) >> 32).is_multiple_of(REFUSED_ONE_IN)
}

/// The engine.
pub struct Digest;

fn mix(hash: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(hash, step)
}

impl Engine for Digest {
    fn apply(
        &self,
        key: &PageKey,
        page: &mut Vec<u8>,
        span: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        if self.replaces(key, body) {
            page.clear();
        } else if refuses(key, span) {
            return Err(EngineError { key: key.to_string(), span, what: "refused".to_owned() });
        }
        let mut hash = mix(0xcbf2_9ce4_8422_2325, page);
        hash = mix(hash, &span.start.0.to_le_bytes());
        hash = mix(hash, &span.end.0.to_le_bytes());
        hash = mix(hash, body);
        page.clear();
        page.extend_from_slice(&hash.to_le_bytes());
        page.extend_from_slice(&span.end.0.to_le_bytes());
        Ok(())
    }

    fn replaces(&self, _: &PageKey, body: &[u8]) -> bool {
        body.first() == Some(&REPLACES)
    }

    fn isolates(&self, _: &PageKey) -> bool {
        true
    }

    fn describe(&self, key: &PageKey) -> String {
        key.to_string()
    }
}
