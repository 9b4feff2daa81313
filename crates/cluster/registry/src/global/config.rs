//! What the regions of a global database agree on: its members, and the terms that say which of them writes.

use serde::{Deserialize, Serialize};
use types::{ClusterId, Lsn};

use crate::{EngineVersion, Problem, ProblemCode, text};

/// The primary region and five secondaries.
pub const REGIONS_MAX: usize = 6;

/// A member of a global database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Region {
    /// Its name.
    pub name: String,
    /// Where other regions reach its control plane; several addresses are separated by commas.
    pub control: String,
    /// Its cluster.
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// The name of its volume.
    pub volume: String,
    /// Differs each time that a region is added.
    pub membership: String,
}

/// A period in which one region is the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// Higher than that of every earlier term.
    pub number: u64,
    /// Tells apart two terms that were begun independently.
    pub id: String,
    /// The region that writes.
    pub primary: String,
    /// The end of the log that it took over. Whatever another region has beyond this is not part of the database.
    #[serde(with = "text")]
    pub begins: Lsn,
}

/// A global database. Only the primary of the last term changes it, or a region that begins a term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalConfig {
    /// Random.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its engine.
    #[serde(flatten)]
    pub engine: EngineVersion,
    /// Bytes of pages at which a group is full, in every region.
    pub group_bytes: u64,
    /// The size limit that a new region's volume gets.
    pub limit_bytes: Option<u64>,
    /// Counts changes.
    pub revision: u64,
    /// The members.
    pub regions: Vec<Region>,
    /// Oldest first; never empty.
    pub terms: Vec<Term>,
    /// Ids of conflicting terms that an operator has decided against.
    pub overruled: Vec<String>,
    /// Commits wait while no secondary's RPO is below this.
    pub rpo_limit_ms: Option<u64>,
    /// Round trip that processes add between regions, for clusters on one machine.
    pub simulated_latency_ms: u64,
}

impl GlobalConfig {
    /// The number of the current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.terms.last().map_or(0, |term| term.number)
    }

    /// The id of the current term.
    #[must_use]
    pub fn term_id(&self) -> &str {
        self.terms.last().map_or("", |term| &term.id)
    }

    /// The name of the primary region.
    #[must_use]
    pub fn primary(&self) -> &str {
        self.terms.last().map_or("", |term| &term.primary)
    }

    /// The member of this name.
    #[must_use]
    pub fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    /// The same, for a name that a user gave.
    ///
    /// # Errors
    /// `NotFound`, with the names of the members.
    pub fn member(&self, name: &str) -> Result<&Region, Problem> {
        self.region(name).ok_or_else(|| {
            let names: Vec<&str> = self.regions.iter().map(|of| of.name.as_str()).collect();
            let (global, name, names) = (&self.name, name.escape_debug(), names.join(", "));
            let message =
                format!("global database {global} has no region `{name}`; its regions are {names}");
            Problem { code: ProblemCode::NotFound, message }
        })
    }

    /// Whether this is a later version of `other`.
    #[must_use]
    pub fn supersedes(&self, other: &GlobalConfig) -> bool {
        let theirs = other.term_id();
        if self.term_id() == theirs {
            return self.revision > other.revision;
        }
        // Two operators may each decide against the other's term; then neither wins.
        let knows = |config: &GlobalConfig, id: &str| {
            config.terms.iter().any(|term| term.id == id)
                || config.overruled.iter().any(|overruled| overruled == id)
        };
        knows(self, theirs) && !knows(other, self.term_id())
    }

    /// Whether two regions were promoted, each without knowing of the other.
    #[must_use]
    pub fn conflicts_with(&self, other: &GlobalConfig) -> bool {
        self.term_id() != other.term_id() && !self.supersedes(other) && !other.supersedes(self)
    }

    /// The position up to which the two versions' logs are the same; `None` if they have the same terms.
    #[must_use]
    pub fn fork_from(&self, other: &GlobalConfig) -> Option<Lsn> {
        let common = self.terms.iter().zip(&other.terms).take_while(|(a, b)| a.id == b.id).count();
        self.terms[common..].iter().chain(&other.terms[common..]).map(|term| term.begins).min()
    }
}

/// Checks a region's name.
///
/// # Errors
/// With the rule that it breaks.
pub fn check_region_name(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.len() <= 32
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(allowed)
    {
        return Ok(());
    }
    let shown: String = name.chars().take(40).collect();
    Err(format!(
        "`{}` is not a valid region name; use a lower-case letter and then up to 31 lower-case \
         letters, digits or hyphens, such as us-east-1",
        shown.escape_debug()
    ))
}
