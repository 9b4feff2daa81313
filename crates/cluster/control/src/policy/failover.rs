//! Who writes next, and who is told to do what about it. Pure (rules C24 to C27, C30, C132, C286, C300, C301).
//!
//! ```text
//!   the writer works                      nothing to do
//!     and another is wished for           it is told to retire
//!   it does not reach the nodes           it is told to retire
//!   it has retired, failed or is lost     the best instance is told to take over, from this epoch
//! ```
//!
//! An order names the epoch that it ends, and whoever carries it out raises the epoch from there by
//! compare-and-set. So whatever dies, is told twice or is told to two of them: one takes over. What is
//! decided here needs no memory but the records, and may be decided again by anybody.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use registry::{
    ClusterRecord, Hold, InstanceHeartbeat, InstanceRole, InstanceState, Order, Problem,
    ProblemCode, SwitchBegun, SwitchOver,
};
use types::{Lsn, REPLICA_PROMOTION_BYTES_MAX};

use crate::error::problem;
use crate::health::heartbeats::{DataPath, Heartbeats, Ordered};
use crate::policy::fitness::Unmet;
use crate::policy::{holds, instance_names};
use crate::store::state::{Change, SwitchRecord, VolumeRecord};

/// A writer that this process has not heard for so long is lost if the nodes have not either. Above the lease after
/// which it answers nobody by itself (`compute` D35).
const LOST_AFTER: Duration = Duration::from_millis(2_500);
/// Nodes speak only every second, so they need to have said no more than that the lease is over.
const UNHEARD_FOR: Duration = Duration::from_millis(2_100);
/// The same in a group other than the first, which confirms its epoch for a second longer (`volume` D300).
const CUT_OFF_FOR: Duration = Duration::from_millis(3_100);
/// One that is heard here, and for which nodes have listened in vain for so long, does not reach them.
const STRANDED_AFTER: Duration = Duration::from_secs(3);
/// One whose connections to the nodes have ended needs to miss only two heartbeats: its server answers nobody then.
const DEAD_AFTER: Duration = Duration::from_millis(500);
/// An instance that was not heard for so long is told nothing: its heartbeats come twice a second. And a process
/// that has listened for less does not know yet who is there.
const AWAY_AFTER: Duration = Duration::from_millis(1_500);
/// Somebody else is told when an order was not begun for so long.
const ORDER_PATIENCE: Duration = Duration::from_secs(3);
/// An unfit instance takes over from a writer that the nodes have not heard for so long, although a fit one is starting.
const FIT_PATIENCE: Duration = Duration::from_secs(30);

/// An instance as it was last heard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen<'a> {
    pub beat: &'a InstanceHeartbeat,
    pub silent: Duration,
    /// A replica's, if it reports one.
    pub hold: Option<&'a Hold>,
}

/// One volume at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Scene<'a> {
    pub volume: &'a VolumeRecord,
    pub instances: Vec<Seen<'a>>,
    pub nodes: DataPath,
    pub ordered: Option<Ordered<'a>>,
    /// For how long this process has listened.
    pub listened: Duration,
    /// By name, for the instances whose hosts lack something.
    pub unmet: BTreeMap<&'a str, Unmet>,
    /// Only for the instances' names in refusals.
    pub cluster: Option<&'a ClusterRecord>,
}

/// What is to be done about a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing.
    Rest,
    /// An instance gets an order, for the reason given.
    Tell { to: String, order: Order, why: String },
    /// The wish for another writer is dropped: that one cannot take over any more.
    GiveUp { why: String },
}

/// How a writer is.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Writer {
    Works,
    /// It does not reach the nodes. Its server answers readers, so it must retire before another begins.
    Stranded,
    /// It writes no more; its successor may begin at once.
    Over(String),
}

impl Seen<'_> {
    fn is_here(&self) -> bool {
        self.silent < AWAY_AFTER
    }

    /// Whether it is here, or may only have missed a few heartbeats.
    fn may_return(&self) -> bool {
        self.beat.state() != InstanceState::Stopped && self.silent < AWAY_AFTER + ORDER_PATIENCE
    }

    /// Whether it follows the log and could go on from there.
    fn follows(&self) -> bool {
        self.beat.role == InstanceRole::Replica && self.beat.state() == InstanceState::Ready
    }

    /// Whether it has no server, and waits to be told what to do.
    fn is_free(&self) -> bool {
        matches!(self.beat.state(), InstanceState::Idle | InstanceState::Retired)
    }

    fn is_able(&self) -> bool {
        self.is_here() && (self.follows() || self.is_free())
    }

    fn is_behind(&self) -> bool {
        self.hold.is_some_and(holds::is_behind)
    }

    fn replayed(&self) -> Lsn {
        self.beat.replay_lsn.unwrap_or(Lsn::ZERO)
    }
}

impl<'a> Scene<'a> {
    /// A volume as the records, the instances' last words and what was heard since show it.
    pub(crate) fn new(
        volume: &'a VolumeRecord,
        beats: impl Iterator<Item = &'a InstanceHeartbeat>,
        heartbeats: &'a Heartbeats,
    ) -> Scene<'a> {
        let of_volume = beats.filter(|beat| beat.volume == volume.id);
        let seen = |beat: &'a InstanceHeartbeat| Seen {
            beat,
            silent: heartbeats.silent(&beat.name),
            hold: heartbeats.hold(&beat.name),
        };
        let instances: Vec<_> = of_volume.map(seen).collect();
        // A volume may have thousands of groups: they are looked at only if its writer is not well.
        let is_well = |Seen { beat, .. }: &Seen<'_>| {
            let writes = beat.role == InstanceRole::Writer && beat.epoch == volume.epoch;
            writes && beat.state() == InstanceState::Ready && !beat.unanswered
        };
        let is_writer = |seen: &&Seen<'_>| volume.writer.as_ref() == Some(&seen.beat.name);
        let writer = instances.iter().find(is_writer);
        let mut nodes = match writer {
            Some(writer) if writer.is_here() && !is_well(writer) => {
                heartbeats.data_path_of_all_groups(volume)
            }
            _ => heartbeats.data_path(volume),
        };
        let is_lost = writer.map_or(heartbeats.listened(), |writer| writer.silent) >= LOST_AFTER;
        if is_lost && nodes.connected > 0 && nodes.silent < UNHEARD_FOR {
            nodes.cut_off = heartbeats.cut_off(volume);
        }
        Scene {
            volume,
            instances,
            nodes,
            ordered: heartbeats.ordered(volume.id),
            listened: heartbeats.listened(),
            unmet: BTreeMap::new(),
            cluster: None,
        }
    }

    /// Whether there may be instances that have not been heard yet: nobody is given up for that, or passed over.
    pub(crate) fn is_new(&self) -> bool {
        self.listened < AWAY_AFTER
    }

    fn named(&self, name: &str) -> Option<&Seen<'a>> {
        self.instances.iter().find(|seen| seen.beat.name == name)
    }

    fn unmet(&self, seen: &Seen<'_>) -> Option<&Unmet> {
        self.unmet.get(seen.beat.name.as_str())
    }

    fn is_unfit(&self, seen: &Seen<'_>) -> bool {
        self.unmet(seen).is_some_and(Unmet::is_unfit)
    }

    /// Whether a fit instance will soon be able to take over. One that starts without a writer gives up and is then free.
    fn awaits_fit(&self) -> bool {
        let is_coming = |seen: &Seen<'_>| {
            let state = seen.beat.state();
            seen.is_here() && matches!(state, InstanceState::Opening | InstanceState::Starting)
        };
        self.nodes.silent < FIT_PATIENCE
            && self.instances.iter().any(|seen| is_coming(seen) && !self.is_unfit(seen))
    }

    /// The current writer's account of itself, in the current epoch.
    fn writer(&self) -> Option<&Seen<'a>> {
        self.named(self.volume.writer.as_deref()?)
    }

    /// A wish counts until somebody has taken over.
    fn wish(&self) -> Option<&'a SwitchRecord> {
        self.volume.switch.as_ref().filter(|wish| wish.epoch == self.volume.epoch)
    }

    /// A writer that has retired for a rewind or an upgrade which sealed its volume and then failed.
    fn sealed_writer(&self) -> Option<&Seen<'a>> {
        self.writer().filter(|seen| {
            seen.beat.state() == InstanceState::Retired && seen.beat.epoch < self.volume.epoch
        })
    }

    fn judge(&self) -> Writer {
        if self.sealed_writer().is_some_and(Seen::is_here) {
            return Writer::Over("it was stopped for a rewind or an upgrade".to_owned());
        }
        let seen = self.writer();
        if seen.is_some_and(|seen| seen.is_here() && seen.beat.state() == InstanceState::Hung) {
            return Writer::Over("its disk hangs while it starts".to_owned());
        }
        if let Some(Seen { beat, silent, .. }) = seen
            && beat.epoch == self.volume.epoch
            && *silent < LOST_AFTER
        {
            match beat.state() {
                InstanceState::Retired => return Writer::Over("it has stepped down".to_owned()),
                InstanceState::Idle => {
                    return Writer::Over("its database server has failed".to_owned());
                }
                InstanceState::Stopped | InstanceState::Fenced => {
                    return Writer::Over("it has stopped".to_owned());
                }
                _ => {}
            }
        }
        // A recovery of the control store raises the epoch and keeps the writer's name.
        let is_idle = |seen: &Seen<'_>| seen.is_here() && seen.beat.state() == InstanceState::Idle;
        if seen.is_some_and(is_idle) && self.nodes.connected == 0 {
            return Writer::Over("it has no database server".to_owned());
        }
        let silent = seen.map_or(self.nodes.silent, |seen| seen.silent);
        let has_hung_up = self.nodes.connected == 0 && quorum::blocks_writes(self.nodes.hung_up);
        if has_hung_up && silent >= DEAD_AFTER {
            return Writer::Over("it has disconnected from the storage nodes".to_owned());
        }
        if silent >= LOST_AFTER && self.nodes.silent >= UNHEARD_FOR {
            let ms = silent.min(self.nodes.silent).as_millis();
            return Writer::Over(format!(
                "no contact with the control plane or the storage nodes for {ms} ms"
            ));
        }
        if self.nodes.cut_off >= CUT_OFF_FOR {
            let why = "no contact with the control plane, or with a write quorum of some group";
            return Writer::Over(why.to_owned());
        }
        seen.filter(|_| self.nodes.awaited >= STRANDED_AFTER)
            .map_or(Writer::Works, |writer| self.judge_awaited(writer))
    }

    /// A writer for which the nodes listen in vain (rule C30). It stays where nobody could do better, and where it
    /// may only be busy.
    fn judge_awaited(&self, writer: &Seen<'a>) -> Writer {
        let mut others = self.instances.iter().filter(|seen| seen.beat.name != writer.beat.name);
        // A replica says that it is one until it has opened the volume.
        let opens = writer.follows() || writer.beat.state() == InstanceState::Opening;
        if !others.any(Seen::is_able) {
            Writer::Works
        } else if opens && !quorum::can_write(self.nodes.reached) {
            Writer::Over("it reaches too few nodes to open the volume".to_owned())
        } else if writer.beat.unanswered && writer.beat.epoch == self.volume.epoch {
            Writer::Stranded
        } else {
            Writer::Works
        }
    }

    /// The best to take over, among those whose hosts lack the least: replicas by tier, then by how far they are; else who has no server to lose;
    /// else a replica that is behind, since writes matter more than its report.
    /// Whoever was told in vain comes last, but for one that has the volume and does not reach its nodes.
    fn best(&self) -> Option<&Seen<'a>> {
        let in_vain = |seen: &Seen<'_>| {
            self.told().is_some_and(|told| told.to == seen.beat.name && told.ago >= ORDER_PATIENCE)
        };
        let rank = |seen: &&Seen<'a>| {
            let far = Reverse(seen.replayed());
            let stranded = self.nodes.awaited >= STRANDED_AFTER
                && self.volume.writer.as_ref() == Some(&seen.beat.name);
            let kind = (seen.is_behind(), !seen.follows());
            let fitness = (self.is_unfit(seen), self.unmet(seen).map_or((0, 0), Unmet::shortfall));
            let choice = (seen.beat.tier, self.unmet(seen).is_some_and(Unmet::is_older));
            (stranded, in_vain(seen), fitness, kind, choice, far, seen.beat.name.as_str())
        };
        self.instances.iter().filter(|seen| seen.is_able()).min_by_key(rank)
    }

    /// Who was last told to take over from this epoch.
    fn told(&self) -> Option<Ordered<'a>> {
        self.ordered.filter(|told| told.epoch == self.volume.epoch)
    }

    /// The target of a switchover, while it is unable to take over.
    fn unable_target(&self) -> Option<&Seen<'a>> {
        self.named(&self.wish()?.to).filter(|seen| !seen.is_able())
    }

    /// Whether that target may only have missed a heartbeat or be restarting its server (rule C27).
    fn awaits_target(&self) -> bool {
        let is_next = |seen: &Seen<'_>| self.told().is_none_or(|told| told.to == seen.beat.name);
        self.nodes.silent < ORDER_PATIENCE
            && self.unable_target().is_some_and(|seen| seen.may_return() && is_next(seen))
    }

    /// Who takes over: whoever was told lately, so that two do not race for nothing; before that whoever is
    /// wished for, or the sealed writer, whose directory has the unlogged rows; else the best.
    fn successor(&self) -> Option<&Seen<'a>> {
        let preferred = match self.told() {
            Some(told) => (told.ago < ORDER_PATIENCE).then_some(told.to),
            None => {
                let sealed = self.sealed_writer().map(|seen| seen.beat.name.as_str());
                self.wish().map(|wish| wish.to.as_str()).or(sealed)
            }
        };
        let preferred = preferred.and_then(|name| self.named(name)).filter(|seen| seen.is_able());
        preferred.or_else(|| self.best().filter(|best| !(self.is_unfit(best) && self.awaits_fit())))
    }
}

/// What is to be done about a volume now.
pub(crate) fn decide(scene: &Scene<'_>) -> Step {
    let (epoch, Some(writer)) = (scene.volume.epoch, &scene.volume.writer) else {
        return Step::Rest; // nobody has written it yet
    };
    if scene.is_new() {
        return Step::Rest;
    }
    match (scene.judge(), scene.wish()) {
        (Writer::Works, None) => Step::Rest,
        (Writer::Works, Some(wish)) => {
            match scene.named(&wish.to).filter(|seen| seen.follows() && seen.may_return()) {
                // The writer may be retiring already, so giving up now would hand the volume to another instance.
                Some(target) if !target.is_here() => Step::Rest,
                Some(_) => Step::Tell {
                    to: writer.clone(),
                    order: Order::Retire { epoch },
                    why: format!("switchover to {} requested", wish.to),
                },
                None => Step::GiveUp { why: format!("{} can no longer be promoted", wish.to) },
            }
        }
        (Writer::Stranded, _) => Step::Tell {
            to: writer.clone(),
            order: Order::Retire { epoch },
            why: "it reaches too few storage nodes".to_owned(),
        },
        (Writer::Over(_), _) if scene.awaits_target() => Step::Rest,
        (Writer::Over(why), _) => match scene.successor() {
            Some(next) => {
                let passed_over = scene.unable_target().map(|Seen { beat, silent, .. }| {
                    format!("; {} was {} {} ms ago", beat.name, beat.state, silent.as_millis())
                });
                Step::Tell {
                    to: next.beat.name.clone(),
                    order: Order::TakeOver { epoch },
                    why: format!(
                        "writer {writer} is down: {why}{}",
                        passed_over.unwrap_or_default()
                    ),
                }
            }
            None => Step::Rest,
        },
    }
}

/// Whether the volume's writer writes no more.
pub(crate) fn has_stopped(scene: &Scene<'_>) -> bool {
    !scene.is_new() && matches!(scene.judge(), Writer::Over(_))
}

/// Whether the writer may have acknowledged commits that only a clean stop makes durable. It `has_declared` itself
/// ready before its heartbeat says so.
pub(crate) fn may_have_clients(scene: &Scene<'_>, has_declared: bool) -> bool {
    let Some(Seen { beat, silent, .. }) = scene.writer() else {
        return scene.is_new() && scene.nodes.connected > 0;
    };
    if beat.state() == InstanceState::Stopped {
        // A daemon that goes on says `retired` next, and must then count as the new volume's writer.
        return *silent < DEAD_AFTER;
    }
    let is_serving = matches!(beat.state(), InstanceState::Ready | InstanceState::Stopping)
        && (beat.role, beat.epoch) == (InstanceRole::Writer, scene.volume.epoch);
    (is_serving || has_declared) && !matches!(scene.judge(), Writer::Over(_))
}

/// Which instance takes over a volume whose region has just become the primary.
pub(crate) fn first_writer(scene: &Scene<'_>) -> Step {
    scene.successor().filter(|_| !scene.is_new()).map_or(Step::Rest, |next| Step::Tell {
        to: next.beat.name.clone(),
        order: Order::TakeOver { epoch: scene.volume.epoch },
        why: "this region has become the primary".to_owned(),
    })
}

/// Takes an operator's wish for another writer.
pub(crate) fn switch(
    scene: &Scene<'_>,
    wish: &SwitchOver,
    allows_unfit: bool,
) -> Result<(Change, SwitchBegun), Problem> {
    let (name, epoch) = (&scene.volume.name, scene.volume.epoch);
    let invalid = |message: String| problem(ProblemCode::Invalid, message);
    let shown = |daemon: &str| instance_names::shown(scene.cluster, daemon).to_owned();
    let writer = scene.volume.writer.as_ref().filter(|_| scene.judge() == Writer::Works);
    let Some(writer) = writer else {
        return Err(invalid(format!(
            "volume {name} has no working writer to switch from; failover to an available \
             instance is automatic"
        )));
    };
    // A replica that has just taken over may not have said so yet.
    let is_replica = |seen: &&Seen<'_>| seen.follows() && seen.beat.name != *writer;
    let replicas = || scene.instances.iter().filter(is_replica).filter(|seen| seen.is_here());
    if replicas().next().is_none() {
        let coming = scene.instances.iter().find(|seen| {
            seen.beat.name != *writer
                && seen.is_here()
                && seen.beat.state() != InstanceState::Stopped
        });
        let remedy = match coming {
            Some(seen) => format!(
                "{} is {}, so retry when `sixfold status` shows it as a ready replica",
                shown(&seen.beat.name),
                seen.beat.state
            ),
            None => {
                "wait for one that is restarting, or add one with `sixfold cluster add-instance`"
                    .to_owned()
            }
        };
        let message = format!(
            "volume {name} has no replica to promote in place of {}; {remedy}",
            shown(writer)
        );
        return Err(problem(ProblemCode::NotFound, message));
    }
    let to = match &wish.target {
        Some(target) if target == writer => {
            return Err(invalid(format!(
                "{} is the writer of volume {name} already",
                shown(target)
            )));
        }
        Some(target) => replicas().find(|seen| seen.beat.name == *target).ok_or_else(|| {
            let names: Vec<_> = replicas().map(|seen| shown(&seen.beat.name)).collect();
            let (seen, target) = (scene.named(target), shown(target));
            let what = match seen {
                Some(seen) if seen.is_here() => {
                    format!("{target} is {}, not ready", seen.beat.state)
                }
                Some(_) => format!("{target} does not answer"),
                None => format!("volume {name} has no instance {target}"),
            };
            let names = names.join(" ");
            problem(
                ProblemCode::NotFound,
                format!("{what}; replicas that can be promoted: {names}"),
            )
        })?,
        None => (scene.best().filter(is_replica))
            .or_else(|| replicas().min_by_key(|seen| scene.is_unfit(seen)))
            .ok_or_else(|| invalid("no replica is responding".to_owned()))?,
    };
    if !allows_unfit {
        check_fit(scene, to)?;
    }
    if let Some(hold) = to.hold.filter(|hold| hold.is_held_up() && holds::is_behind(hold)) {
        return Err(invalid(format!(
            "{} {}; wait for it to catch up, end what holds it up, or choose another replica",
            shown(&to.beat.name),
            hold.describe_lag()
        )));
    }
    let durable = scene.writer().and_then(|seen| seen.beat.vdl).unwrap_or(Lsn::ZERO);
    let behind = durable.0.saturating_sub(to.replayed().0);
    if behind > REPLICA_PROMOTION_BYTES_MAX {
        return Err(invalid(format!(
            "{} is {} MB of log behind {}; wait for it to catch up (`sixfold status` shows \
             the lag), or choose another replica",
            shown(&to.beat.name),
            behind >> 20,
            shown(writer)
        )));
    }
    let to = to.beat.name.clone();
    let switch = Some(SwitchRecord { to: to.clone(), epoch });
    let change = Change::Volume(VolumeRecord { switch, ..scene.volume.clone() });
    Ok((change, SwitchBegun { from: writer.clone(), to, epoch }))
}

fn check_fit(scene: &Scene<'_>, replica: &Seen<'_>) -> Result<(), Problem> {
    let Some(causes) = scene.unmet(replica).filter(|it| it.is_unfit()).and_then(Unmet::summary)
    else {
        return Ok(());
    };
    let message = format!(
        "{} cannot be promoted, because on its host {causes}; install that, choose another \
         replica, or run `sixfold failover --force`",
        instance_names::shown(scene.cluster, &replica.beat.name)
    );
    Err(problem(ProblemCode::Invalid, message))
}

#[cfg(test)]
mod partitions;
#[cfg(test)]
mod races;
#[cfg(test)]
mod tests;
