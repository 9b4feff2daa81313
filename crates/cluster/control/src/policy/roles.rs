//! One region's role in a global database, and every change of it (rules C50 to C55). Pure.
//!
//! ```text
//!               switchover           writer stopped          target has the end
//!    Primary ─────────────► Draining ─────────────► Sealing ───────────────────► Following
//!       ▲ ▲                     └────── cancelled ─────┘                           │   ▲
//!       │ └───────────────────────────────┘                               failover │   │ at or below the fork,
//!       ├──────────────────────────── Promoting ◄──────────────────────────────────┘   │ or else with a new volume
//!       └── the term is its own ───── Rejoining ───────────────────────────────────────┘
//!                                         ▲ from any phase, on hearing of a later term
//! ```
//!
//! Each step is one durable change of the [`Membership`]. In every phase but `Primary`, `Draining` and `Detached` the
//! volume belongs to its follower, which opens it again in each generation. What a follower that does not append
//! reports in the current generation is therefore the final end of the log.

use std::collections::BTreeMap;

use registry::{GlobalConfig, Problem, ProblemCode, REGIONS_MAX, Region, RegionState, Term};
use types::{Lsn, VolumeId};

use crate::error::problem;
pub use crate::store::membership::{Membership, Phase};

/// Log that a switchover's target may lack when writes stop.
const BEHIND_BYTES_MAX: u64 = 256 << 20;
/// Confirmations take most of a second to reach the writer, so a lower limit would hold commits all the time.
const RPO_LIMIT_MS_MIN: u64 = 2_000;
const LATENCY_MS_MAX: u64 = 1_000;
/// More terms and revisions than there can be, so that counting on never overflows.
const COUNT_MAX: u64 = 1 << 48;

/// Another region's last report.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its version of the configuration.
    pub config: GlobalConfig,
    /// What it was doing.
    pub state: RegionState,
    /// Its durable point.
    pub position: Option<Lsn>,
    /// Its lag, if its stream was connected.
    pub lag_bytes: Option<u64>,
    /// Whether it has confirmed a moment of its term.
    pub is_current: bool,
    /// Whether the report is recent.
    pub is_reachable: bool,
}

/// What is known besides the record. All of it may be out of date.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Whether the volume holds a whole database.
    pub seeded: bool,
    /// The durable point that the follower of the current generation has reported.
    pub end: Option<Lsn>,
    /// Whether the writer has stopped, or has had its time to.
    pub writer_stopped: bool,
    /// Whether a switchover has waited too long for its target.
    pub timed_out: bool,
    /// Another region that has just begun a failover. One that is stuck in it must not hold up the others.
    pub promoting: Option<String>,
    /// The other regions, by name.
    pub peers: BTreeMap<String, Peer>,
}

/// What a region does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// It stores this record.
    Store(Box<Membership>),
    /// Its log goes on beyond the fork: it keeps the volume under another name and follows with an empty one.
    Replace {
        /// The fork.
        fork: Lsn,
        /// The end of its log.
        end: Lsn,
    },
}

/// Checks a configuration that another region has sent.
///
/// # Errors
/// When no control plane could have made it.
pub fn check_config(config: &GlobalConfig) -> Result<(), Problem> {
    let GlobalConfig { id, regions, terms, .. } = config;
    let is_id = (1..=32).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_named = |region: &Region| registry::check_region_name(&region.name).is_ok();
    let is_valid = is_id
        && regions.len() <= REGIONS_MAX
        && regions.iter().all(is_named)
        && !terms.is_empty()
        && config.term().max(config.revision) <= COUNT_MAX
        && config.simulated_latency_ms <= LATENCY_MS_MAX;
    let invalid = || problem(ProblemCode::Invalid, "invalid global database configuration");
    is_valid.then_some(()).ok_or_else(invalid)
}

impl Membership {
    /// The record of the first region, or of one that was added and has an empty volume.
    #[must_use]
    pub fn new(config: GlobalConfig, own: Region, volume: VolumeId, phase: Phase) -> Membership {
        let (generation, protected, kept, safe_before_us) = (1, false, Vec::new(), None);
        Membership { config, own, volume, phase, generation, protected, kept, safe_before_us }
    }

    /// What the region reports.
    #[must_use]
    pub fn state(&self, seeded: bool) -> RegionState {
        match self.phase {
            Phase::Primary => RegionState::Primary,
            Phase::Draining { .. } | Phase::Sealing { .. } => RegionState::SwitchingOver,
            Phase::Following if seeded => RegionState::Secondary,
            Phase::Following => RegionState::Seeding,
            Phase::Promoting { .. } => RegionState::Promoting,
            Phase::Rejoining { .. } => RegionState::Rejoining,
            Phase::Detached => RegionState::Detached,
        }
    }

    /// The same record in another phase.
    #[must_use]
    pub fn enter(&self, phase: Phase) -> Membership {
        Membership { phase, generation: self.generation + 1, ..self.clone() }
    }

    /// The record with an empty volume in place of its own.
    #[must_use]
    pub fn with_empty(&self, volume: VolumeId) -> Membership {
        Membership { volume, safe_before_us: None, ..self.enter(Phase::Following) }
    }

    fn revised(&self, change: impl FnOnce(&mut GlobalConfig)) -> Membership {
        let mut next = self.clone();
        change(&mut next.config);
        next.config.revision += u64::from(next.config != self.config);
        next
    }

    fn begin_term(&self, phase: Phase, term: Term) -> Membership {
        let next = self.revised(|config| config.terms.push(term)).enter(phase);
        Membership { protected: false, safe_before_us: None, ..next }
    }

    /// Whether `config` has this region as the member that it joined as.
    #[must_use]
    pub fn is_listed_in(&self, config: &GlobalConfig) -> bool {
        config.region(&self.own.name).is_some_and(|of| of.membership == self.own.membership)
    }

    /// Takes another region's configuration, if it is a later version.
    #[must_use]
    pub fn learn(&self, theirs: &GlobalConfig, seeded: bool) -> Option<Membership> {
        if self.phase == Phase::Detached || !theirs.supersedes(&self.config) {
            return None;
        }
        let next = Membership { config: theirs.clone(), ..self.clone() };
        if !self.is_listed_in(theirs) {
            return Some(next.enter(Phase::Detached));
        }
        let Some(fork) = theirs.fork_from(&self.config) else { return Some(next) };
        let phase = match self.phase {
            _ if !seeded => Phase::Following,
            Phase::Rejoining { fork: earlier } => Phase::Rejoining { fork: fork.min(earlier) },
            _ => Phase::Rejoining { fork },
        };
        Some(Membership { protected: false, safe_before_us: None, ..next.enter(phase) })
    }

    /// A member's report, if it follows the current term with a whole database.
    fn follower<'a>(&self, facts: &'a Facts, name: &str) -> Option<&'a Peer> {
        let follows = |peer: &&Peer| {
            peer.state == RegionState::Secondary && peer.config.term_id() == self.config.term_id()
        };
        facts.peers.get(name).filter(follows)
    }

    fn conflicts<'a>(&'a self, facts: &'a Facts) -> impl Iterator<Item = (&'a String, &'a Peer)> {
        facts.peers.iter().filter(|(_, peer)| {
            peer.state != RegionState::Detached && peer.config.conflicts_with(&self.config)
        })
    }

    /// The next step that needs no operator. `new_id` must differ from the id of every term.
    #[must_use]
    pub fn advance(&self, facts: &Facts, new_id: &str) -> Option<Next> {
        let term = |number, primary: &str, begins| Term {
            number,
            id: new_id.to_owned(),
            primary: primary.to_owned(),
            begins,
        };
        let next = match &self.phase {
            Phase::Primary => self.maintain(facts)?,
            Phase::Draining { .. } | Phase::Sealing { .. } if facts.timed_out => {
                self.enter(Phase::Primary)
            }
            Phase::Draining { to } if facts.writer_stopped => {
                self.enter(Phase::Sealing { to: to.clone() })
            }
            Phase::Sealing { to } => {
                let end = facts.end?;
                self.follower(facts, to).filter(|peer| peer.position == Some(end))?;
                self.begin_term(Phase::Following, term(self.config.term() + 1, to, end))
            }
            Phase::Promoting { number, overrules } => {
                let term = term(*number, &self.own.name, facts.end?);
                let mut next = self.begin_term(Phase::Primary, term);
                next.config.overruled.extend(overrules.iter().cloned());
                next
            }
            Phase::Rejoining { fork } => {
                let (end, last) = (facts.end?, self.config.terms.last()?);
                if end > *fork {
                    return Some(Next::Replace { fork: *fork, end });
                }
                let is_own = last.primary == self.own.name && last.begins == end;
                self.enter(if is_own { Phase::Primary } else { Phase::Following })
            }
            Phase::Draining { .. } | Phase::Following | Phase::Detached => return None,
        };
        Some(Next::Store(Box::new(next)))
    }

    /// A primary drops the regions that have left, and notes when it first has a current secondary.
    fn maintain(&self, facts: &Facts) -> Option<Membership> {
        let has_left = |region: &Region| {
            facts.peers.get(&region.name).is_some_and(|peer| peer.state == RegionState::Detached)
        };
        if self.config.regions.iter().any(has_left) {
            return Some(self.revised(|config| config.regions.retain(|region| !has_left(region))));
        }
        let confirms = |region: &Region| {
            self.follower(facts, &region.name).is_some_and(|peer| peer.is_current)
        };
        let regions = &self.config.regions;
        let protected = regions.len() > 1 && (self.protected || regions.iter().any(confirms));
        (protected != self.protected).then(|| Membership { protected, ..self.clone() })
    }

    fn busy(&self, what: &str) -> Problem {
        let message = format!(
            "global database {0} is in the middle of {what}; wait until `sixfold global status --name {0}` \
             shows that it has finished",
            self.config.name
        );
        problem(ProblemCode::InUse, message)
    }

    fn check_no_failover(&self, facts: &Facts) -> Result<(), Problem> {
        facts.promoting.as_ref().map_or(Ok(()), |to| Err(self.busy(&format!("a failover to {to}"))))
    }

    /// Refuses a change of the configuration anywhere but in an undisturbed primary.
    fn check_primary(&self) -> Result<(), Problem> {
        match &self.phase {
            Phase::Primary => Ok(()),
            Phase::Draining { to } | Phase::Sealing { to } => {
                Err(self.busy(&format!("a switchover to {to}")))
            }
            Phase::Promoting { .. } => Err(self.busy(&format!("a failover to {}", self.own.name))),
            _ if self.config.primary() == self.own.name => Err(self.busy("a change of primary")),
            _ => {
                let (own, primary) = (&self.own.name, self.config.primary());
                let message = format!("region {own} is not the primary; ask region {primary}");
                Err(problem(ProblemCode::Changed, message))
            }
        }
    }

    /// Adds a secondary, or changes a member's address.
    ///
    /// # Errors
    /// When it cannot be a member.
    pub fn add_region(&self, new: Region) -> Result<Membership, Problem> {
        self.check_primary()?;
        registry::check_region_name(&new.name).map_err(|why| problem(ProblemCode::Invalid, why))?;
        let invalid = |message: String| Err(problem(ProblemCode::Invalid, message));
        let regions = &self.config.regions;
        match regions.iter().position(|of| of.name == new.name || of.cluster == new.cluster) {
            Some(at) if regions[at].name != new.name => invalid(format!(
                "the cluster at {} is already region {}; each region needs a cluster of its own",
                new.control, regions[at].name
            )),
            Some(at) if regions[at].cluster != new.cluster => invalid(format!(
                "region {} is another cluster, at {}; remove it first, or choose another name",
                new.name, regions[at].control
            )),
            Some(at) => Ok(self.revised(|config| config.regions[at].control = new.control)),
            None if regions.len() >= REGIONS_MAX => invalid(format!(
                "a global database has at most {} secondary regions; remove one first",
                REGIONS_MAX - 1
            )),
            None => Ok(self.revised(|config| config.regions.push(new))),
        }
    }

    /// Removes a secondary, which may be this region, or the last region.
    ///
    /// # Errors
    /// For a primary that has secondaries.
    pub fn remove_region(&self, name: &str) -> Result<Membership, Problem> {
        self.config.member(name)?;
        if name == self.own.name && self.phase == Phase::Following {
            return Ok(self.enter(Phase::Detached));
        }
        self.check_primary()?;
        if name != self.own.name {
            return Ok(self.revised(|config| config.regions.retain(|of| of.name != name)));
        }
        if self.config.regions.len() == 1 {
            return Ok(self.enter(Phase::Detached));
        }
        let message = format!(
            "region {name} is the primary; switch over to another region, or remove the \
             secondaries first"
        );
        Err(problem(ProblemCode::Invalid, message))
    }

    /// Sets the RPO limit and the simulated round trip.
    ///
    /// # Errors
    /// When one is out of range.
    pub fn configure(&self, limit_ms: Option<u64>, latency_ms: u64) -> Result<Membership, Problem> {
        self.check_primary()?;
        if limit_ms.is_some_and(|limit| limit < RPO_LIMIT_MS_MIN) {
            return Err(problem(ProblemCode::Invalid, "the RPO limit must be at least 2s"));
        }
        if latency_ms > LATENCY_MS_MAX {
            return Err(problem(ProblemCode::Invalid, "the simulated latency can be at most 1s"));
        }
        Ok(self.revised(|config| {
            (config.rpo_limit_ms, config.simulated_latency_ms) = (limit_ms, latency_ms);
        }))
    }

    /// Sets the size limit of every region's volume. It is a new revision even if the limit stays, so that a region
    /// with another one takes it.
    pub(crate) fn limit(&self, limit_bytes: Option<u64>) -> Result<Membership, Problem> {
        self.check_primary()?;
        let mut next = self.clone();
        (next.config.limit_bytes, next.config.revision) = (limit_bytes, self.config.revision + 1);
        Ok(next)
    }

    /// Begins a switchover.
    ///
    /// # Errors
    /// `NotReady` when the target cannot take over yet.
    pub fn switch_over(&self, to: &str, facts: &Facts) -> Result<Membership, Problem> {
        self.config.member(to)?;
        if self.phase.switching_to() == Some(to) {
            return Ok(self.clone());
        }
        self.check_primary()?;
        self.check_no_failover(facts)?;
        if to == self.own.name {
            let message = format!("region {to} is already the primary");
            return Err(problem(ProblemCode::Invalid, message));
        }
        if let Some((other, _)) = self.conflicts(facts).next() {
            return Err(problem(ProblemCode::Mismatch, self.conflict_with(other)));
        }
        let why = match facts.peers.get(to).filter(|peer| peer.is_reachable) {
            None => "is unreachable".to_owned(),
            Some(peer) if peer.state != RegionState::Secondary => {
                format!("is {}", peer.state.as_str())
            }
            Some(_) => match self.follower(facts, to).and_then(|peer| peer.lag_bytes) {
                None => "is not receiving the log".to_owned(),
                Some(lag) if lag > BEHIND_BYTES_MAX => format!("is {} MB behind", lag >> 20),
                Some(_) => return Ok(self.enter(Phase::Draining { to: to.to_owned() })),
            },
        };
        let message = format!(
            "region {to} {why}, so {} stays the primary; see `sixfold global status --name {}`",
            self.own.name, self.config.name
        );
        Err(problem(ProblemCode::NotReady, message))
    }

    /// What to say of a region that was promoted independently.
    #[must_use]
    pub fn conflict_with(&self, other: &str) -> String {
        format!(
            "regions {} and {other} have diverged: they follow different failovers. Choose the \
             region to keep with `sixfold global failover --to REGION --allow-data-loss --name {}`",
            self.own.name, self.config.name
        )
    }

    /// Begins a failover to this region. A primary is left as it is unless it has a conflict to decide.
    ///
    /// # Errors
    /// When it has no whole database, or during another operation.
    pub fn fail_over(&self, facts: &Facts) -> Result<Membership, Problem> {
        let primary = facts.peers.get(self.config.primary()).filter(|peer| peer.is_reachable);
        match &self.phase {
            Phase::Promoting { .. } => return Ok(self.clone()),
            Phase::Primary if self.conflicts(facts).next().is_none() => return Ok(self.clone()),
            Phase::Primary => {}
            Phase::Following if !facts.seeded => {
                let message = format!(
                    "region {} is still seeding and has no complete copy; choose another region",
                    self.own.name
                );
                return Err(problem(ProblemCode::Invalid, message));
            }
            Phase::Following
                if primary.is_some_and(|of| of.state == RegionState::SwitchingOver) =>
            {
                return Err(self.busy("a switchover"));
            }
            Phase::Following => {}
            Phase::Rejoining { .. } | Phase::Detached => {
                let message = format!("region {} is rejoining; retry shortly", self.own.name);
                return Err(problem(ProblemCode::NotReady, message));
            }
            Phase::Draining { .. } | Phase::Sealing { .. } => self.check_primary()?,
        }
        self.check_no_failover(facts)?;
        let (mut number, mut overrules) = (self.config.term(), Vec::new());
        for (_, Peer { config, .. }) in self.conflicts(facts) {
            number = number.max(config.term());
            let ids = config.terms.iter().map(|term| &term.id).chain(&config.overruled);
            let is_ours = |id: &String| self.config.terms.iter().any(|term| term.id == *id);
            overrules.extend(ids.filter(|id| !is_ours(id)).cloned());
        }
        overrules.sort();
        overrules.dedup();
        overrules.retain(|id| !self.config.overruled.contains(id));
        Ok(self.enter(Phase::Promoting { number: number + 1, overrules }))
    }
}
