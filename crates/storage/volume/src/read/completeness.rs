//! Whom to ask as of a position, for a reader that no acknowledgement tells: a replica.
//!
//! What lies at or below a durable position is held by four of a group's six members, in the newest
//! history. So of `n` members that follow one history at least `n - 2` hold it, and three are enough to
//! ask: two members that follow different histories cannot both be among them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use link::Party;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use types::{COPIES, GroupId, History, Lsn, NodeId, READ_QUORUM, SegmentId, WRITE_QUORUM};
use wire::{Message, SegmentReport};

use super::pool::{Had, Pool, Sent};

/// Longest time to ask the members of a group.
const DEADLINE: Duration = Duration::from_secs(2);
/// What was found is looked at again after so long, whatever it says: parts that were not durable may
/// have been voided since.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long those who are asked are waited for before connections that are being made are looked at.
const TURN: Duration = Duration::from_millis(4);
/// Reading what has come.
const AT_ONCE: Duration = Duration::from_millis(1);

/// How far the members of a group are.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// Good for positions up to here.
    pub through: Lsn,
    /// Who holds the group's parts to here has all at or below `through`.
    pub complete_to: Lsn,
    /// Those who do.
    pub readers: Vec<NodeId>,
    /// The history that they follow.
    pub history: History,
    /// The highest durable point that they were told.
    pub durable: Lsn,
    /// The highest watermark that they were told, which covers every record up to `durable`.
    pub watermark: u64,
    found: Option<Instant>,
}

/// See the module's description.
pub struct Standings {
    pool: Arc<Pool>,
    /// One lock a group: who finds it taken waits for what is found.
    known: Mutex<BTreeMap<GroupId, Arc<Mutex<Standing>>>>,
}

impl std::fmt::Debug for Standings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Standings")
    }
}

impl Standings {
    /// Asks as `party`.
    #[must_use]
    pub fn new(party: Party) -> Standings {
        Standings { pool: Pool::new(party), known: Mutex::default() }
    }

    /// How a group stands as of `wanted` or later. When its members must be asked it is as of `now`, which
    /// is durable whenever it is called.
    ///
    /// # Errors
    /// When fewer than three members of one history answer.
    pub fn of(
        &self,
        segment: SegmentId,
        members: &[(NodeId, String)],
        wanted: Lsn,
        now: impl Fn() -> Lsn,
    ) -> Result<Standing, String> {
        let place = {
            let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(known.entry(segment.group).or_default())
        };
        let mut standing = place.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = standing.found.is_some_and(|at| at.elapsed() < FRESH_FOR);
        if !fresh || standing.through < wanted {
            let through = now();
            let reports = self.ask(segment, members);
            let found = judge(&reports).ok_or_else(|| {
                let count = reports.len();
                format!(
                    "{count} members of group {} answered; three with the newest epoch are needed",
                    segment.group
                )
            })?;
            *standing = Standing { through, found: Some(Instant::now()), ..found };
        }
        Ok(standing.clone())
    }

    /// Asks all members at once; answers until there are enough.
    fn ask(
        &self,
        segment: SegmentId,
        members: &[(NodeId, String)],
    ) -> Vec<(NodeId, SegmentReport)> {
        let began = Instant::now();
        let message = Message::AskStanding { segment };
        let mut wanted = members.to_vec();
        let mut first = true;
        let mut asked: Vec<(NodeId, Sent)> = Vec::new();
        let mut reports = Vec::new();
        while judge(&reports).is_none() && began.elapsed() < DEADLINE {
            for (node, address) in std::mem::take(&mut wanted) {
                let pool = &self.pool;
                let had = if first { pool.want(node, &address) } else { pool.look(node, &address) };
                match had {
                    Had::Idle(idle) => match idle.send(&message) {
                        Ok(sent) => asked.push((node, sent)),
                        // It had died unnoticed: one is made anew.
                        Err(_) => {
                            pool.forget(node);
                            wanted.push((node, address));
                        }
                    },
                    Had::Making => wanted.push((node, address)),
                    Had::Failed(_) => {}
                }
            }
            first = false;
            match (asked.is_empty(), wanted.is_empty()) {
                (true, true) => break,
                (true, false) => self.pool.wait(TURN),
                (false, _) => self.hear(&mut asked, &mut reports),
            }
        }
        for (node, late) in asked {
            self.pool.put_back(node, late.into_idle());
        }
        reports
    }

    /// Takes the answers that have come, all of them: what stays unread must be read later.
    fn hear(&self, asked: &mut Vec<(NodeId, Sent)>, reports: &mut Vec<(NodeId, SegmentReport)>) {
        let mut sockets: Vec<PollFd<'_>> = asked
            .iter()
            .map(|(_, sent)| PollFd::from_borrowed_fd(sent.socket(), PollFlags::IN))
            .collect();
        let wait = Timespec { tv_sec: 0, tv_nsec: i64::from(TURN.subsec_nanos()) };
        let failed = poll(&mut sockets, Some(&wait)).is_err();
        let ready: Vec<bool> =
            sockets.iter().map(|socket| failed || !socket.revents().is_empty()).collect();
        drop(sockets);
        let all = std::mem::take(asked);
        for ((node, mut sent), ready) in all.into_iter().zip(ready) {
            match if ready { sent.listen(AT_ONCE) } else { Ok(None) } {
                Ok(None) => asked.push((node, sent)),
                Ok(Some(answer)) => {
                    if let Message::Report { report, .. } = answer {
                        reports.push((node, report));
                    }
                    self.pool.put_back(node, sent.into_idle());
                }
                Err(_) => self.pool.forget(node),
            }
        }
    }
}

/// What answers mean; none when too few follow the newest history among them.
fn judge(reports: &[(NodeId, SegmentReport)]) -> Option<Standing> {
    let full = || reports.iter().filter(|(_, report)| report.full);
    let newest = full().map(|(_, report)| report.history.last_epoch()).max()?;
    let following: Vec<_> =
        full().filter(|(_, report)| report.history.last_epoch() == newest).collect();
    if following.len() < READ_QUORUM {
        return None;
    }
    let mut held: Vec<Lsn> = following.iter().map(|(_, report)| report.scl).collect();
    held.sort_unstable_by(|a, b| b.cmp(a));
    // So many of those who answer hold what four of six do.
    let sure = following.len() - (COPIES - WRITE_QUORUM);
    let complete_to = *held.get(sure - 1)?;
    let readers = following.iter().filter(|(_, report)| report.scl >= complete_to);
    Some(Standing {
        complete_to,
        readers: readers.map(|(node, _)| *node).collect(),
        history: following.first().map(|(_, report)| report.history.clone())?,
        durable: following.iter().map(|(_, report)| report.vdl.end).max()?,
        watermark: following.iter().map(|(_, report)| report.watermark).max()?,
        ..Standing::default()
    })
}

#[cfg(test)]
mod tests {
    use types::{Epoch, EpochStart, MembershipEpoch, Span, Timeline};

    use super::*;

    fn report(epoch: u64, scl: u64) -> SegmentReport {
        let begins = Lsn(epoch * 100);
        let entry = EpochStart { epoch: Epoch(epoch), begins, timeline: Timeline(1) };
        SegmentReport {
            scl: Lsn(scl),
            sealed: Epoch(epoch),
            history: History::new(vec![entry]).expect("ordered"),
            vdl: Span { start: Lsn(8), end: Lsn(16) },
            low_water: Lsn(0),
            watermark: 0,
            membership: MembershipEpoch(1),
            since: MembershipEpoch(1),
            full: true,
        }
    }

    fn found(reports: &[SegmentReport]) -> Option<(u64, usize)> {
        let named: Vec<_> = reports
            .iter()
            .enumerate()
            .map(|(at, report)| (format!("n{at}").parse().expect("a name"), report.clone()))
            .collect();
        judge(&named).map(|standing| (standing.complete_to.0, standing.readers.len()))
    }

    #[test]
    fn what_four_of_six_hold_is_held_by_all_but_two_of_those_who_answer() {
        let held = [90, 70, 80, 50, 60, 40].map(|scl| report(1, scl));
        assert_eq!(found(&held), Some((60, 4)));
        assert_eq!(found(&held[..4]), Some((80, 2)));
        assert_eq!(found(&held[..3]), Some((90, 1)));
        assert_eq!(found(&held[..2]), None);
    }

    #[test]
    fn members_of_an_older_history_or_being_rebuilt_do_not_count() {
        // The first two hold parts that the newer history has voided.
        let mut held = vec![report(1, 900), report(1, 900), report(2, 50), report(2, 50)];
        assert_eq!(found(&held), None);
        held.push(report(2, 40));
        assert_eq!(found(&held), Some((50, 2)));
        held[4].full = false;
        assert_eq!(found(&held), None);
    }
}
