//! Whom to ask as of a position, for a reader that no acknowledgement tells: a replica.
//!
//! Asks all members of a group at once until [`Reports`] can choose among them, and caches the result.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use link::Party;
use quorum::Quorum;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use types::{GroupId, Lsn, NodeId, SegmentId};
use wire::Message;

use super::late_nodes;
use super::pool::{Had, Pool, Sent};
use super::reports::Reports;
pub use super::reports::Standing;

/// Longest time to ask the members of a group.
const DEADLINE: Duration = Duration::from_secs(2);
/// What was found is looked at again after so long, whatever it says: parts that were not durable may
/// have been voided since.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long those who are asked are waited for before connections that are being made are looked at.
const TURN: Duration = Duration::from_millis(4);
/// How long further reports are awaited while all complete members may be in one zone.
const WIDEN_FOR: Duration = Duration::from_millis(20);
/// The same while all of them have lately left a read unanswered.
const WIDEN_PAST_LATE_FOR: Duration = Duration::from_millis(500);
/// Reading what has come.
const AT_ONCE: Duration = Duration::from_millis(1);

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
        if !is_usable(&standing, wanted) {
            let through = now();
            let reports = self.ask(segment, members);
            let found = reports.newest_standing().map_err(|count| {
                let needed = Quorum::Read;
                format!(
                    "{count} members of group {} answered in the same epoch; {needed} are needed",
                    segment.group
                )
            })?;
            *standing = Standing { through, found: Some(Instant::now()), ..found };
        }
        Ok(standing.clone())
    }

    /// [`Standings::of`], if that needs neither a request nor a wait.
    #[doc(hidden)]
    #[must_use]
    pub fn known(&self, group: GroupId, wanted: Lsn) -> Option<Standing> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let standing = known.get(&group)?.try_lock().ok()?;
        is_usable(&standing, wanted).then(|| standing.clone())
    }

    /// Asks all members at once; answers until there are enough.
    fn ask(&self, segment: SegmentId, members: &[(NodeId, String)]) -> Reports {
        let began = Instant::now();
        let message = Message::AskStanding { segment };
        let mut wanted = members.to_vec();
        let mut first = true;
        let mut asked: Vec<(NodeId, Sent)> = Vec::new();
        let mut reports = Reports::default();
        while began.elapsed() < patience(&reports, members) {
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
    fn hear(&self, asked: &mut Vec<(NodeId, Sent)>, reports: &mut Reports) {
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
                        reports.add_node(node, report);
                    }
                    self.pool.put_back(node, sent.into_idle());
                }
                Err(_) => self.pool.forget(node),
            }
        }
    }
}

fn is_usable(standing: &Standing, wanted: Lsn) -> bool {
    standing.found.is_some_and(|at| at.elapsed() < FRESH_FOR) && standing.through >= wanted
}

/// How long a survey with these reports goes on (rule D251). Three reports may name a single complete member, and each
/// further one names another.
fn patience(reports: &Reports, members: &[(NodeId, String)]) -> Duration {
    let Ok(Standing { readers, .. }) = reports.newest_standing() else { return DEADLINE };
    let mut complete = members.iter().filter(|(node, _)| readers.contains(node));
    if Quorum::Read.is_met(readers.len()) {
        Duration::ZERO
    } else if complete.all(|(_, address)| late_nodes::contains(address)) {
        WIDEN_PAST_LATE_FOR
    } else {
        WIDEN_FOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::fixtures::{node, report};

    #[test]
    fn a_survey_goes_on_while_one_zone_may_have_the_only_complete_members() {
        let members: Vec<_> =
            (0..6).map(|index| (node(index), format!("survey:{index}"))).collect();
        let after = |scls: &[u64]| {
            let mut reports = Reports::default();
            for (index, scl) in scls.iter().enumerate() {
                reports.add_node(node(index), report(1, *scl));
            }
            patience(&reports, &members)
        };
        assert_eq!(after(&[90, 80]), DEADLINE);
        assert_eq!(after(&[50, 50, 50]), Duration::ZERO);
        assert_eq!(after(&[90, 80, 50, 50]), WIDEN_FOR);
        members[..2].iter().for_each(|(_, address)| late_nodes::note(address));
        assert_eq!(after(&[90, 80, 50, 50]), WIDEN_PAST_LATE_FOR);
        assert_eq!(after(&[90, 80, 50, 50, 40]), Duration::ZERO);
    }
}
