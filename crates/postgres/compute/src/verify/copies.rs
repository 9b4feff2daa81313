//! Compares the copies of every page in storage with each other (rule `copies-agree`).

use std::collections::BTreeMap;
use std::time::Duration;

use pgwal::keys::{Fork, Key, Rel};
use serde::Serialize;
use types::{Lsn, NodeId};

use crate::catalog::Catalog;
use crate::verify::look::{ASK_BLOCKS, Progress, READ_POINTS_MAX, length};
use crate::verify::report::Difference;
use crate::verify::stored::{Storage, Stored};

/// A page that fails in so many rounds is reported. In one, its relation may just have been dropped.
const ROUNDS: usize = 3;
/// How often, and after what pause, the members are asked again while some have not got the latest record.
const CATCH_UP_LOOKS: usize = 10;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// What was compared. Field names are a contract: scripts read them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AllPages {
    /// The pages of all relations, in all forks.
    pub pages: u64,
    /// Those of which at least two copies were read.
    pub compared: u64,
    /// The fewest copies that were read of one of those.
    pub copies: usize,
}

/// Why a page has not passed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Fault {
    /// How its copies differ, and the nodes that have answered.
    Different(String, Vec<NodeId>),
    TooFewCopies,
}

/// The counts, the pages whose copies differ, and those that could not be compared.
pub(super) fn compare(
    storage: &mut Storage,
    newer: &dyn Fn() -> anyhow::Result<Lsn>,
    tell: &mut dyn FnMut(&Progress),
) -> anyhow::Result<(AllPages, Vec<Difference>, Vec<Difference>)> {
    let (mut pages, mut fewest) = (0, None::<usize>);
    let mut faults = BTreeMap::new();
    for round in 0..ROUNDS {
        catch_up(storage, newer)?;
        let (catalog, entries) = storage.catalog()?;
        let forks = entries.iter().filter_map(|(key, (_, content))| match key {
            Key::RelSize(rel, fork) => Some((*rel, *fork, length(content))),
            _ => None,
        });
        let suspects = std::mem::take(&mut faults);
        let blocks_total = forks.clone().map(|(.., blocks)| u64::from(blocks)).sum();
        let mut progress = Progress { blocks_total, ..Progress::default() };
        for (rel, fork, size) in forks {
            let is_due =
                |block: &u32| round == 0 || suspects.contains_key(&Key::Block(rel, fork, *block));
            // A block without a group has never been written.
            let is_stored = |block: &u32| catalog.group_of(rel, fork, *block).is_some();
            let blocks: Vec<u32> = (0..size).filter(is_due).filter(is_stored).collect();
            for blocks in blocks.chunks(ASK_BLOCKS) {
                let read = read(storage, &catalog, (rel, fork), blocks, newer)?;
                for (block, answers) in blocks.iter().zip(read) {
                    let key = Key::Block(rel, fork, *block);
                    let fault = judge_again(suspects.get(&key), &answers);
                    if fault != Some(Fault::TooFewCopies) {
                        fewest =
                            Some(fewest.map_or(answers.len(), |least| least.min(answers.len())));
                    }
                    faults.extend(fault.map(|fault| (key, fault)));
                }
                if round == 0 {
                    pages += blocks.len() as u64;
                    (progress.blocks, progress.differing) = (pages, faults.len() as u64);
                    tell(&progress);
                }
            }
        }
        if faults.is_empty() {
            break;
        }
    }
    let (mut different, mut unread) = (Vec::new(), Vec::new());
    for (key, fault) in faults {
        match fault {
            Fault::Different(how, _) => different.push(Difference::new(key, how, None)),
            Fault::TooFewCopies => {
                unread.push(Difference::new(key, "no two of its copies answered".to_owned(), None));
            }
        }
    }
    let compared = pages - unread.len() as u64;
    Ok((AllPages { pages, compared, copies: fewest.unwrap_or(0) }, different, unread))
}

/// Moves to the latest read point, and gives the slowest members a moment to reach it.
fn catch_up(storage: &mut Storage, newer: &dyn Fn() -> anyhow::Result<Lsn>) -> anyhow::Result<()> {
    for _ in 0..CATCH_UP_LOOKS {
        storage.move_to(newer()?)?;
        if storage.can_all_members_answer() {
            break;
        }
        std::thread::sleep(CATCH_UP_PAUSE);
    }
    Ok(())
}

/// Each block's copies, at a newer read point where the present one is no longer answered.
fn read(
    storage: &mut Storage,
    catalog: &Catalog,
    (rel, fork): (Rel, Fork),
    blocks: &[u32],
    newer: &dyn Fn() -> anyhow::Result<Lsn>,
) -> anyhow::Result<Vec<Vec<(NodeId, Stored)>>> {
    let mut found = storage.copies(catalog, rel, fork, blocks)?;
    for _ in 0..READ_POINTS_MAX {
        if !found.iter().flatten().any(|(_, page)| matches!(page, Stored::Refused(_))) {
            break;
        }
        storage.move_to(newer()?)?;
        found = storage.copies(catalog, rel, fork, blocks)?;
    }
    Ok(found)
}

/// A difference stands until all the nodes that took part in it agree, because the one with the wrong page may fall silent.
fn judge_again(earlier: Option<&Fault>, answers: &[(NodeId, Stored)]) -> Option<Fault> {
    let is_silent = |node: &NodeId| answers.iter().all(|(other, _)| other != node);
    match earlier {
        Some(Fault::Different(_, nodes)) if nodes.iter().any(is_silent) => earlier.cloned(),
        _ => judge(answers),
    }
}

fn judge(answers: &[(NodeId, Stored)]) -> Option<Fault> {
    let different =
        |how| Some(Fault::Different(how, answers.iter().map(|(node, _)| *node).collect()));
    let mut holders: BTreeMap<Option<&[u8]>, Vec<&str>> = BTreeMap::new();
    for (node, page) in answers {
        let content = match page {
            Stored::Refused(why) => return different(format!("storage cannot give it: {why}")),
            Stored::Absent => None,
            Stored::Page(_, bytes) => Some(&bytes[..]),
        };
        holders.entry(content).or_default().push(node.as_str());
    }
    if holders.len() > 1 {
        let sides: Vec<String> = holders.values().map(|names| names.join(" ")).collect();
        return different(format!("its copies differ: {}", sides.join(" against ")));
    }
    matches!(answers, [] | [_]).then_some(Fault::TooFewCopies)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(bytes: &'static [u8]) -> Stored {
        Stored::Page(Lsn(1), bytes.into())
    }

    fn answers(pages: &[Stored]) -> Vec<(NodeId, Stored)> {
        let nodes = ["a1", "b1", "c1"].map(|name| name.parse().expect("a name"));
        nodes.into_iter().zip(pages.iter().cloned()).collect()
    }

    #[test]
    fn a_difference_stands_while_one_of_its_nodes_is_silent() {
        let earlier = judge(&answers(&[page(b"x"), page(b"x"), page(b"y")]));
        let again = |pages: &[Stored]| judge_again(earlier.as_ref(), &answers(pages));
        assert!(earlier.is_some());
        assert_eq!(again(&[page(b"x"), page(b"x")]), earlier);
        assert_eq!(again(&[page(b"z"), page(b"z"), page(b"z")]), None);
    }

    #[test]
    fn a_page_passes_only_if_several_copies_answer_and_all_are_equal() {
        let judged = |pages: &[Stored]| match judge(&answers(pages))? {
            Fault::Different(how, _) => Some(Fault::Different(how, Vec::new())),
            Fault::TooFewCopies => Some(Fault::TooFewCopies),
        };
        let different = |how: &str| Some(Fault::Different(how.to_owned(), Vec::new()));
        assert_eq!(judged(&[page(b"x"), page(b"x"), page(b"x")]), None);
        assert_eq!(judged(&[Stored::Absent, Stored::Absent]), None);
        assert_eq!(judged(&[page(b"x")]), Some(Fault::TooFewCopies));
        assert_eq!(
            judged(&[page(b"x"), page(b"y"), page(b"x")]),
            different("its copies differ: a1 c1 against b1")
        );
        assert_eq!(
            judged(&[page(b"x"), Stored::Absent]),
            different("its copies differ: b1 against a1")
        );
        assert_eq!(
            judged(&[page(b"x"), page(b"x"), Stored::Refused("c1: damaged".to_owned())]),
            different("storage cannot give it: c1: damaged")
        );
    }
}
