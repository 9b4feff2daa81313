//! Parameter groups, for clusters and for instances. A record has a copy of its group's parameters, which the
//! reconciler keeps current (rule A5).

use std::collections::BTreeMap;

use registry::{Client, ClusterChange, DbCluster, EngineVersion, Parameters};
use serde::{Deserialize, Serialize};

use super::engines;
use super::names::{CLUSTER_GROUP, INSTANCE_GROUP, Kind};
use super::notes::{self, Edits, Tags};
use super::store::{self, Stored};
use crate::Result;

const FOLDER: &str = "rds/groups/";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Group {
    pub name: String,
    pub engine: EngineVersion,
    pub description: String,
    /// Random; changes with the parameters.
    pub revision: String,
    pub parameters: BTreeMap<String, Setting>,
    pub tags: Tags,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub value: String,
    pub apply_method: String,
}

impl Group {
    /// The empty group that every engine has. It is not stored.
    pub fn default_of(engine: &EngineVersion) -> Group {
        let description = format!("Default parameters of {engine}");
        let name = format!("default.{}", engines::family(engine));
        Group { name, engine: engine.clone(), description, ..Group::default() }
    }

    pub fn is_default(&self) -> bool {
        self.name.starts_with("default.")
    }

    pub fn values(&self) -> Parameters {
        self.parameters.iter().map(|(name, of)| (name.clone(), of.value.clone())).collect()
    }

    /// The annotations of a record that has these parameters.
    pub fn edits(&self) -> Edits {
        let note =
            |name: &str, value: &String| (name.into(), (!self.is_default()).then(|| value.clone()));
        [note(notes::GROUP, &self.name), note(notes::GROUP_REVISION, &self.revision)].into()
    }
}

pub(crate) fn key(kind: Kind, name: &str) -> String {
    format!("{FOLDER}{}/{name}", kind.arn)
}

/// The group of a cluster or an instance with these annotations.
pub(crate) fn name_in(annotations: &Parameters, engine: &EngineVersion) -> String {
    annotations.get(notes::GROUP).cloned().unwrap_or_else(|| Group::default_of(engine).name)
}

/// The groups of one kind, with the default ones.
pub(crate) fn all(control: &Client, kind: Kind) -> Result<Vec<Stored<Group>>> {
    let defaults =
        engines::installed(control)?.into_iter().map(|engine| Group::default_of(&engine));
    let defaults = defaults.map(|group| Stored::new(key(kind, &group.name), group));
    Ok(defaults.chain(store::list(control, &key(kind, ""))?).collect())
}

pub(crate) fn find(control: &Client, kind: Kind, name: &str) -> Result<Stored<Group>> {
    let mut all = all(control, kind)?.into_iter();
    all.find(|group| group.value.name.eq_ignore_ascii_case(name))
        .ok_or_else(|| kind.not_found(name))
}

pub(crate) fn uses_any(cluster: &DbCluster) -> bool {
    let all = cluster.instances.iter().map(|of| &of.annotations).chain([&cluster.annotations]);
    all.into_iter().any(|annotations| annotations.contains_key(notes::GROUP))
}

/// Copies changed groups into these clusters' records. One that cannot change now does not keep the others waiting.
pub(crate) fn apply<'a>(
    control: &Client,
    clusters: impl IntoIterator<Item = &'a DbCluster>,
) -> Result<()> {
    let clusters: Vec<_> = clusters.into_iter().filter(|cluster| uses_any(cluster)).collect();
    if clusters.is_empty() {
        return Ok(());
    }
    let groups: Vec<Stored<Group>> = store::list(control, FOLDER)?;
    let newer = |kind: Kind, annotations: &Parameters| {
        let wanted = key(kind, annotations.get(notes::GROUP)?);
        let group = &groups.iter().find(|group| group.key == wanted)?.value;
        (annotations.get(notes::GROUP_REVISION) != Some(&group.revision)).then_some(group)
    };
    for cluster in clusters {
        let mut changes = Vec::new();
        if let Some(group) = newer(CLUSTER_GROUP, &cluster.annotations) {
            changes.push(ClusterChange::Parameters(group.values()));
            changes.push(ClusterChange::Annotate(group.edits()));
        }
        changes.extend(cluster.instances.iter().filter_map(|instance| {
            let group = newer(INSTANCE_GROUP, &instance.annotations)?;
            let (name, parameters) = (instance.name.clone(), Some(group.values()));
            Some(ClusterChange::ModifyInstance {
                name,
                tier: None,
                parameters,
                annotations: group.edits(),
            })
        }));
        if !changes.is_empty()
            && let Err(error) =
                control.change_cluster_at(&cluster.name, Some(cluster.version), changes)
        {
            tracing::warn!(%error, cluster = cluster.name, "cannot apply a parameter group yet");
        }
    }
    Ok(())
}
