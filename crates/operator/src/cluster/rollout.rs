//! Which instance to disturb next, for a drain, a new pod or a parameter. Pure (rule K8).

/// An instance and its pod.
#[derive(Clone, Debug, Default)]
pub struct Member {
    pub is_writer: bool,
    pub is_available: bool,
    /// Its pod or its server does not start.
    pub is_broken: bool,
    /// Its pod is not what would be created now.
    pub is_outdated: bool,
    pub needs_reboot: bool,
    /// Its node is being drained.
    pub is_leaving: bool,
    /// Lower is promoted first.
    pub rank: (u8, Option<u64>),
}

/// With the index of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Promote(usize),
    Replace(usize),
    Reboot(usize),
}

/// The replica to hand over to. One that is seconds behind comes last.
pub fn successor(members: &[Member]) -> Option<usize> {
    let able = members
        .iter()
        .enumerate()
        .filter(|(_, member)| member.is_available && !member.is_writer && !member.is_leaving);
    let is_behind = |member: &Member| member.rank.1 >= Some(registry::BEHIND_MS);
    able.min_by_key(|(_, member)| (is_behind(member), member.is_outdated, member.rank))
        .map(|(at, _)| at)
}

/// `may_update` is false while storage has yet to get a new image.
pub fn next_step(members: &[Member], may_update: bool) -> Option<Step> {
    let find = |is_wanted: fn(&Member) -> bool| members.iter().position(is_wanted);
    let promotion = successor(members).map(Step::Promote);
    if find(|member| member.is_writer && member.is_available && member.is_leaving).is_some()
        && promotion.is_some()
    {
        return promotion;
    }
    if let Some(broken) = find(|member| member.is_broken && member.is_outdated) {
        return Some(Step::Replace(broken));
    }
    if !may_update || find(|member| !member.is_available).is_some() {
        return None;
    }
    find(|member| member.is_outdated && !member.is_writer)
        .map(Step::Replace)
        .or(find(|member| member.needs_reboot && !member.is_writer).map(Step::Reboot))
        .or(find(|member| member.is_outdated)
            .map(|writer| promotion.unwrap_or(Step::Replace(writer))))
        .or(find(|member| member.needs_reboot).map(Step::Reboot))
}

#[cfg(test)]
mod tests {
    use super::Step::{Promote, Reboot, Replace};
    use super::*;

    /// The first is the writer.
    fn members(count: usize, like: &Member) -> Vec<Member> {
        (0..count)
            .map(|at| Member { is_writer: at == 0, is_available: true, ..like.clone() })
            .collect()
    }

    /// Also checks that nothing else is disturbed while an instance is down.
    fn steps(mut members: Vec<Member>) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some(step) = next_step(&members, true) {
            let writer = members.iter().position(|member| member.is_writer).unwrap();
            let down = match step {
                Promote(next) => {
                    (members[writer].is_writer, members[next].is_writer) = (false, true);
                    writer
                }
                Replace(at) | Reboot(at) => {
                    members[at].is_outdated &= step == Reboot(at);
                    members[at].needs_reboot = false;
                    at
                }
            };
            members[down].is_available = false;
            assert_eq!(next_step(&members, true), None);
            members[down].is_available = true;
            steps.push(step);
        }
        steps
    }

    #[test]
    fn replicas_go_first_and_one_at_a_time() {
        let outdated = Member { is_outdated: true, needs_reboot: true, ..Member::default() };
        assert_eq!(steps(members(3, &outdated)), [Replace(1), Replace(2), Promote(1), Replace(0)]);
        assert_eq!(steps(members(1, &outdated)), [Replace(0)]);
        assert_eq!(next_step(&members(3, &outdated), false), None);
        assert_eq!(
            steps(members(2, &Member { is_outdated: false, ..outdated })),
            [Reboot(1), Reboot(0)]
        );
    }

    #[test]
    fn a_writer_leaves_a_drained_node_only_for_one_that_stays() {
        let mut all = members(3, &Member { is_leaving: true, ..Member::default() });
        assert_eq!(steps(all.clone()), []);
        all[2].is_leaving = false;
        assert_eq!(steps(all), [Promote(2)]);
    }

    #[test]
    fn a_replica_that_is_behind_is_passed_over_whatever_its_tier() {
        let mut all = members(3, &Member { rank: (1, Some(2)), ..Member::default() });
        all[1].rank = (0, Some(60_000));
        assert_eq!((successor(&all), successor(&all[..2])), (Some(2), Some(1)));
    }

    #[test]
    fn a_bad_change_stops_at_one_replica_and_can_be_undone() {
        let mut all = members(3, &Member { is_outdated: true, ..Member::default() });
        all[2] = Member { is_broken: true, ..Member::default() };
        assert_eq!(next_step(&all, true), None);
        all[2].is_outdated = true;
        assert_eq!(next_step(&all, true), Some(Replace(2)));
    }
}
