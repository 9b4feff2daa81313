//! Requests a stretch of one group's log from its members in turn (rule D50).
//!
//! A member sends log only if it follows the history in the request. Under that history, every part up to a durable
//! point is final, so one member is enough. It may send parts beyond that point; the caller must leave them out.

use anyhow::bail;
use quorum::Quorum;
use types::{History, Lsn, NodeId, SegmentId};
use wire::{Batch, Message, Refusal, SegmentReport};

/// A request for the log of one group.
#[derive(Debug)]
pub struct LogRequest<'a> {
    segment: SegmentId,
    history: &'a History,
    after: Lsn,
    bytes_max: u32,
    may_be_idle: bool,
}

/// The answer to a [`LogRequest`].
#[derive(Debug)]
pub enum Fetched {
    /// At least one batch, and the report of the member that sent them. The batches continue the log without a gap,
    /// but may overlap and begin before the requested position.
    Batches(Vec<Batch>, SegmentReport),
    /// The member has nothing new: the group is idle, or the member is behind. Only with [`LogRequest::may_be_idle`].
    Nothing,
    /// No member sent it, and a read quorum no longer retains it.
    Forgotten,
}

impl<'a> LogRequest<'a> {
    /// A request for about `bytes_max` of the log after `after`, which the group is known to have. A larger batch is
    /// sent whole.
    #[must_use]
    pub fn new(segment: SegmentId, history: &'a History, after: Lsn, bytes_max: u32) -> Self {
        LogRequest { segment, history, after, bytes_max, may_be_idle: false }
    }

    /// The group may have no such log, so a member that has none ends the search. That keeps polling cheap.
    #[must_use]
    pub fn may_be_idle(self) -> Self {
        LogRequest { may_be_idle: true, ..self }
    }

    /// Asks distinct `members` through `ask` until one sends the log. No more of them are taken than are asked.
    ///
    /// # Errors
    /// What each member said, when none sends it and too few have dropped it to call it forgotten.
    pub fn fetch(
        &self,
        members: impl IntoIterator<Item = NodeId>,
        mut ask: impl FnMut(NodeId, &Message) -> anyhow::Result<Message>,
    ) -> anyhow::Result<Fetched> {
        let message = self.message();
        self.first_with_log(members.into_iter().map(|node| (node, ask(node, &message))))
    }

    pub(super) fn message(&self) -> Message {
        let LogRequest { segment, history, after, bytes_max, .. } = *self;
        Message::Pull { segment, history: history.clone(), after, bytes_max }
    }

    /// Takes distinct members' answers to [`LogRequest::message`] until one has the log.
    pub(super) fn first_with_log(
        &self,
        answers: impl Iterator<Item = (NodeId, anyhow::Result<Message>)>,
    ) -> anyhow::Result<Fetched> {
        let LogRequest { segment, after, may_be_idle, .. } = *self;
        let (mut forgotten, mut reasons) = (0, Vec::new());
        for (node, answer) in answers {
            let reason = match answer {
                Ok(Message::Fill { report, mut batches, .. }) => {
                    batches.truncate(gapless(&batches, after));
                    if !batches.is_empty() {
                        return Ok(Fetched::Batches(batches, report));
                    }
                    // A member that has dropped the log shows that there was some.
                    if may_be_idle && forgotten == 0 {
                        return Ok(Fetched::Nothing);
                    }
                    "it is behind, or in another epoch".to_owned()
                }
                Ok(Message::Refused(refusal)) => {
                    forgotten += usize::from(matches!(refusal, Refusal::Forgotten { .. }));
                    refusal.to_string()
                }
                Ok(_) => "unexpected reply to a log request".to_owned(),
                Err(error) => format!("{error:#}"),
            };
            reasons.push(format!("{node}: {reason}"));
        }
        // One or two may only have been rebuilt lately, while members that are down still have the log.
        if Quorum::Read.is_met(forgotten) {
            return Ok(Fetched::Forgotten);
        }
        let (group, reasons) = (segment.group, reasons.join("; "));
        bail!("no member of group {group} sends its log after {after} ({reasons})")
    }
}

/// How many of the batches continue the log at `position` without a gap.
fn gapless(batches: &[Batch], mut position: Lsn) -> usize {
    let continues = |batch: &&Batch| {
        let is_linked = batch.header.base <= position;
        position = position.max(batch.header.last);
        is_linked
    };
    batches.iter().take_while(continues).count()
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::read::fixtures::{SEGMENT, batch, node, part, report};

    /// Asks for the log after 10. Each letter is a member: it has the `l`og, log after a `g`ap, `n`othing new, has
    /// `f`orgotten it, or is `d`own. Returns the outcome, and how many members were asked.
    fn fetch(members: &str, may_be_idle: bool) -> (String, usize) {
        let history = History::default();
        let request = LogRequest { may_be_idle, ..LogRequest::new(SEGMENT, &history, Lsn(10), 1) };
        let fill = |batches| Ok(Message::Fill { segment: SEGMENT, report: report(1, 40), batches });
        let log = |base| batch(base, vec![part(base, &[])]);
        let mut asked = 0;
        let outcome = request.fetch((0..members.len()).map(node), |_, _| {
            asked += 1;
            match members.as_bytes()[asked - 1] {
                b'l' => fill(vec![log(10), log(20), log(40)]),
                b'g' => fill(vec![log(20)]),
                b'n' => fill(Vec::new()),
                b'f' => {
                    Ok(Message::Refused(Refusal::Forgotten { horizon: Lsn(20), asked: Lsn(10) }))
                }
                _ => Err(anyhow!("timed out")),
            }
        });
        let outcome = match outcome {
            Ok(Fetched::Batches(batches, _)) => format!("{} batches", batches.len()),
            Ok(other) => format!("{other:?}"),
            Err(error) => error.to_string(),
        };
        (outcome, asked)
    }

    #[test]
    fn the_first_member_with_the_log_supplies_it_up_to_a_gap() {
        assert_eq!(fetch("llllll", false), ("2 batches".to_owned(), 1));
        assert_eq!(fetch("dngfll", false), ("2 batches".to_owned(), 5));
    }

    #[test]
    fn log_is_forgotten_only_if_three_members_say_so_and_none_has_it() {
        for may_be_idle in [false, true] {
            assert_eq!(fetch("fffffl", may_be_idle).0, "2 batches");
            assert_eq!(fetch("fnfdfd", may_be_idle).0, "Forgotten");
            let (error, _) = fetch("ffdddd", may_be_idle);
            assert!(error.starts_with("no member of group") && error.contains("n5: timed out"));
        }
    }

    #[test]
    fn an_idle_group_costs_one_answer() {
        assert_eq!(fetch("nlllll", true), ("Nothing".to_owned(), 1));
        assert_eq!(fetch("dnllll", true), ("Nothing".to_owned(), 2));
    }
}
