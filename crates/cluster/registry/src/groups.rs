//! Protection groups: their members, and the requests that add a group or replace a member.

use serde::{Deserialize, Serialize};
use types::{Az, Incarnation, NodeId};

use crate::text;

/// A holder of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    #[serde(with = "text")]
    pub node: NodeId,
    /// Its availability zone.
    #[serde(with = "text")]
    pub az: Az,
    /// Its address as last registered, `host:port`.
    pub address: String,
    /// The life of its disk as last registered.
    #[serde(with = "text")]
    pub incarnation: Incarnation,
    /// Generation of the member set that gave it the place.
    #[serde(default = "first_members")]
    pub since: u64,
}

/// What records say of members from before members could be replaced.
#[must_use]
pub fn first_members() -> u64 {
    1
}

/// A node that is to take over a place, and fills its copy meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joining {
    /// The place, `0..6`.
    pub place: usize,
    /// The node.
    #[serde(flatten)]
    pub member: Member,
}

/// A group and its holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupInfo {
    /// Its number.
    pub id: u32,
    /// Generation of its member set.
    pub membership_epoch: u64,
    /// The six present holders, by place.
    pub members: Vec<Member>,
    /// Nodes that are to replace some of them.
    #[serde(default)]
    pub joining: Vec<Joining>,
}

impl GroupInfo {
    /// Every holder, present and joining.
    pub fn holders(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().chain(self.joining.iter().map(|joining| &joining.member))
    }
}

/// A joining holder of which the writer of the current epoch says that it has all of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filled {
    /// The group.
    pub group: u32,
    /// Generation of the member set that the writer counts by.
    pub membership_epoch: u64,
    /// The node.
    #[serde(with = "text")]
    pub node: NodeId,
}

/// A group that cannot be opened for want of members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrippledGroup {
    /// The group.
    pub group: u32,
    /// Generation of the member set that was asked.
    pub membership_epoch: u64,
    /// Members that are sealed in the epoch and full.
    pub survivors: Vec<String>,
}

/// An opening cannot go on: the places of silent members may be given to new nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rescue {
    /// The epoch that is being opened; refused when it is not the volume's current one.
    pub epoch: u64,
    /// The groups that want for members.
    pub groups: Vec<CrippledGroup>,
}

/// Answer to a [`Rescue`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rescued {
    /// Places given to new nodes: open again, in a newer epoch, if there are any.
    pub places: usize,
}

/// Wish for one more group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddGroup {
    /// The writer's epoch; refused when it is not the volume's current one.
    pub epoch: u64,
    /// The geometry epoch that the writer knows (compare-and-set).
    pub expected_geometry: u64,
}

/// A group just added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAdded {
    /// The geometry epoch that includes it.
    pub geometry_epoch: u64,
    /// The group.
    pub group: GroupInfo,
}
