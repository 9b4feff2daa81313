//! Builds pages from the compressed blocks that nodes send to scans (rule D330). Pure.

use bytes::Bytes;
use types::{Engine, Lsn, PageKey};
use wire::block::{self, Entry};
use wire::{Extension, Message, PackedPage, PageAnswer};

/// Most uncompressed bytes of a block.
const BLOCK_BYTES_MAX: u64 = 1 << 20;

/// What an answer says of one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// `None` if the page does not exist.
    Page(Option<Bytes>),
    /// It cannot be built here, so a node must try.
    Unbuilt,
}

pub(super) fn page_of(answer: PageAnswer) -> Result<Option<Bytes>, String> {
    match answer {
        PageAnswer::Absent => Ok(None),
        PageAnswer::Page { bytes, .. } => Ok(Some(bytes)),
        PageAnswer::Failed(refusal) => Err(refusal.to_string()),
    }
}

/// The pages in an answer of either kind. It is an error if any has failed.
pub(super) fn pages_in(
    answer: Message,
    engine: &dyn Engine,
    (keys, read_point): (&[PageKey], Lsn),
) -> Result<Vec<Found>, String> {
    let built = |answer| page_of(answer).map(Found::Page);
    let extension = match answer {
        Message::Pages(answers) => return answers.into_iter().map(built).collect(),
        Message::Chunk(bytes) => Extension::decode(bytes).ok(),
        _ => None,
    };
    let Some(Extension::PackedPages { blocks, pages }) = extension else {
        return Err("the answer is not pages".to_owned());
    };
    if pages.len() != keys.len() {
        return Err(format!("{} answers for {} keys", pages.len(), keys.len()));
    }
    // Neighbouring keys share blocks. Each is opened when it is first needed, so that it is still in the processor's cache.
    let mut opened: Vec<Option<Vec<Entry>>> = vec![None; blocks.len()];
    let find = |(page, key): (PackedPage, &PageKey)| match page {
        PackedPage::Built(answer) => built(answer),
        PackedPage::InBlocks { first, end } => {
            let (first, end) = (first as usize, end as usize);
            let own = opened.get_mut(first..end).ok_or("the answer lacks a block")?;
            for (entries, packed) in own.iter_mut().zip(&blocks[first..]) {
                if entries.is_none() {
                    let content = block::unpack(packed, BLOCK_BYTES_MAX)?;
                    *entries = Some(block::entries(&content).collect::<Result<_, _>>()?);
                }
            }
            let page = block::page(engine, (key, read_point), own.iter().flatten().flatten());
            Ok(page.map_or(Found::Unbuilt, Found::Page))
        }
    };
    pages.into_iter().zip(keys).map(find).collect()
}
