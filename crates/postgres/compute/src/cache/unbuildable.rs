//! Turns storage's marker for a page that it cannot build into a page that PostgreSQL refuses (rule C30).

use bytes::Bytes;
use pgwal::keys::{Fork, Key, Rel};
use types::unbuildable::Marker;

/// If `content` is a marker: the block's placeholder, and a sentence that says what has failed.
#[must_use]
pub fn placeholder(rel: Rel, fork: Fork, block: u32, content: &[u8]) -> Option<(Bytes, String)> {
    let marker = Marker::parse(&Key::Block(rel, fork, block).encode(), content)?;
    let cause = format!("record {}: {}", marker.span, marker.reason);
    // With an LSN that storage has reached, it can be evicted like any page.
    let page = seam::placeholder::page(marker.span.end.0, &cause);
    let sentence = format!("block {block} of {rel}{} cannot be built ({cause})", fork.suffix());
    Some((Bytes::copy_from_slice(&page), sentence))
}
