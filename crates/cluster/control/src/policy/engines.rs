//! Which nodes may store a volume, by the engines and versions that they can replay (rule C72). Pure.
//!
//! Names and versions are opaque here: they are only compared.

use std::collections::BTreeSet;

use registry::{EngineProfile, EngineVersion, Problem, ProblemCode};

use crate::error::problem;
use crate::store::state::{GroupList, GroupRecord, NodeRecord, State, VolumeRecord};
use types::NodeId;

/// Longest list that a node may report.
const ENGINES_MAX: usize = 64;

/// What a node must be able to replay to get a segment of a volume.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requirement<'a> {
    engine: &'a EngineVersion,
    is_waived: bool,
}

impl<'a> Requirement<'a> {
    /// For a new volume. A name that neither Sixfold nor any node knows is a library user's own, for whole pages.
    pub fn new(state: &State, engine: &'a EngineVersion) -> Requirement<'a> {
        let lists_name =
            |node: &NodeRecord| node.engines().iter().any(|known| known.name == engine.name);
        let is_known =
            EngineProfile::named(&engine.name).is_some() || state.nodes.values().any(lists_name);
        Requirement { engine, is_waived: !is_known }
    }

    /// For a volume that exists. Sixfold 0.2.0 accepted any engine, and a volume of whole pages needs no replay. If one
    /// of its members does without the engine then so can any node, and the volume must still grow and be repaired.
    pub fn of(state: &State, volume: &'a VolumeRecord) -> Requirement<'a> {
        let is_member = |node: NodeId| {
            let mut groups = state
                .volumes
                .held_of(node, volume.id)
                .filter_map(|id| volume.groups.get(id as usize));
            groups.any(|group| group.members.iter().any(|member| member.node == node))
        };
        let mut nodes = state.volumes.nodes_of(volume.id).filter_map(|node| state.nodes.get(&node));
        Requirement {
            engine: &volume.engine,
            is_waived: nodes.any(|node| !node.can_replay(&volume.engine) && is_member(node.name)),
        }
    }

    pub fn is_met_by(self, node: &NodeRecord) -> bool {
        self.is_waived || node.can_replay(self.engine)
    }

    /// Refuses if any of these nodes falls short, and names those that do.
    pub fn check<'n>(
        self,
        nodes: impl Iterator<Item = &'n NodeRecord>,
        code: ProblemCode,
    ) -> Result<(), Problem> {
        let lacking = nodes.filter(|node| !self.is_met_by(node));
        let names: BTreeSet<&str> = lacking.map(|node| node.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let message = format!(
            "too few storage nodes support {}; these cannot replay its records: {}. Upgrade them to \
             a release that supports it; `sixfold node list --json` shows what each node supports",
            self.engine,
            Vec::from_iter(names).join(", ")
        );
        Err(problem(code, message))
    }

    /// [`Requirement::check`] for the present and joining members of these groups.
    pub fn check_members(
        self,
        state: &State,
        groups: &GroupList,
        code: ProblemCode,
    ) -> Result<(), Problem> {
        let members = groups.iter().flat_map(GroupRecord::holders);
        self.check(members.filter_map(|member| state.nodes.get(&member.node)), code)
    }
}

/// Checks the spelling of an engine. Which engines exist is for the instances to know.
pub(crate) fn check_engine(engine: &EngineVersion) -> Result<(), Problem> {
    let made_of = |text: &str, allowed: fn(char) -> bool| {
        (1..=32).contains(&text.len()) && text.chars().all(allowed)
    };
    if made_of(&engine.name, |c| matches!(c, 'a'..='z' | '0'..='9' | '-'))
        && made_of(&engine.version, |c| matches!(c, '0'..='9' | '.'))
    {
        return Ok(());
    }
    let message = "`engine` must be a lower-case name such as \"postgresql\" and `engine_version` a \
                   major version such as \"15\", each of at most 32 characters";
    Err(problem(ProblemCode::Invalid, message))
}

/// Checks the list that a node registers with, and that it has not lost an engine of a volume that it stores.
pub(crate) fn admit(state: &State, node: &NodeRecord) -> Result<(), Problem> {
    let reported = node.reported_engines.as_deref().unwrap_or_default();
    if reported.len() > ENGINES_MAX {
        let message = format!("`engines` may have at most {ENGINES_MAX} entries");
        return Err(problem(ProblemCode::Invalid, message));
    }
    reported.iter().try_for_each(check_engine)?;
    let Some(before) =
        state.nodes.get(&node.name).and_then(|known| known.reported_engines.as_ref())
    else {
        return Ok(());
    };
    let is_lost = |volume: &&VolumeRecord| {
        before.contains(&volume.engine)
            && !node.can_replay(&volume.engine)
            && state.volumes.held_of(node.name, volume.id).next().is_some()
    };
    let Some(volume) = state.volumes.values().find(is_lost) else { return Ok(()) };
    let message = format!(
        "node {} stores volume {} ({}), but the release that it runs now cannot replay that \
         volume's records; upgrade it to a release that supports them",
        node.name, volume.name, volume.engine
    );
    Err(problem(ProblemCode::Mismatch, message))
}

#[cfg(test)]
mod tests;
