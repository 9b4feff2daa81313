//! Actions on parameter groups. Those of clusters and of instances differ only in their names.

use admin::operation::Operation;
use admin::records::groups::{Group, Setting};
use admin::records::store::Stored;
use registry::CommonOptions;
use serde_json::{Value, json};

use super::action::{Action, action};
use super::listing::{self, Listing};
use crate::model::names::{self, Kind, new_name};
use crate::model::{engines, groups, tags};
use crate::protocol::error::require;
use crate::state::State;
use crate::{Error, Params, Result};

const GROUPS_MAX: usize = 200;
const SETTINGS_MAX: usize = 200;
const FAMILY: &str = "DBParameterGroupFamily";
const CREATE: &str = "DBParameterGroupFamily Description Tags";
const RESET: &str = "ResetAllParameters Parameters";

/// The names that one kind of group has in the protocol.
struct Level {
    kind: Kind,
    group: &'static str,
    groups: &'static str,
    name: &'static str,
    order: &'static [&'static str],
}

const CLUSTER_NAME: &str = "DBClusterParameterGroupName";
const INSTANCE_NAME: &str = "DBParameterGroupName";
const CLUSTER: Level = Level {
    kind: names::CLUSTER_GROUP,
    group: "DBClusterParameterGroup",
    groups: "DBClusterParameterGroups",
    name: CLUSTER_NAME,
    order: &[CLUSTER_NAME],
};
const INSTANCE: Level = Level {
    kind: names::INSTANCE_GROUP,
    group: "DBParameterGroup",
    groups: "DBParameterGroups",
    name: INSTANCE_NAME,
    order: &[INSTANCE_NAME],
};

pub(super) const ACTIONS: &[Action] = &[
    action("CreateDBClusterParameterGroup", |s, p| CLUSTER.create(s, p), &[CLUSTER_NAME, CREATE]),
    action(
        "DescribeDBClusterParameterGroups",
        |s, p| CLUSTER.list(s, p),
        &[CLUSTER_NAME, listing::PARAMETERS],
    ),
    action(
        "DescribeDBClusterParameters",
        |s, p| CLUSTER.settings(s, p),
        &[CLUSTER_NAME, "Source", listing::PARAMETERS],
    ),
    action(
        "ModifyDBClusterParameterGroup",
        |s, p| CLUSTER.modify(s, p),
        &[CLUSTER_NAME, "Parameters"],
    ),
    action("ResetDBClusterParameterGroup", |s, p| CLUSTER.reset(s, p), &[CLUSTER_NAME, RESET]),
    action("DeleteDBClusterParameterGroup", |s, p| CLUSTER.delete(s, p), &[CLUSTER_NAME]),
    action("CreateDBParameterGroup", |s, p| INSTANCE.create(s, p), &[INSTANCE_NAME, CREATE]),
    action(
        "DescribeDBParameterGroups",
        |s, p| INSTANCE.list(s, p),
        &[INSTANCE_NAME, listing::PARAMETERS],
    ),
    action(
        "DescribeDBParameters",
        |s, p| INSTANCE.settings(s, p),
        &[INSTANCE_NAME, "Source", listing::PARAMETERS],
    ),
    action("ModifyDBParameterGroup", |s, p| INSTANCE.modify(s, p), &[INSTANCE_NAME, "Parameters"]),
    action("ResetDBParameterGroup", |s, p| INSTANCE.reset(s, p), &[INSTANCE_NAME, RESET]),
    action("DeleteDBParameterGroup", |s, p| INSTANCE.delete(s, p), &[INSTANCE_NAME]),
    action(
        "CopyDBClusterParameterGroup",
        |s, p| CLUSTER.copy(s, p),
        &[
            "SourceDBClusterParameterGroupIdentifier TargetDBClusterParameterGroupIdentifier",
            "TargetDBClusterParameterGroupDescription Tags",
        ],
    ),
    action(
        "CopyDBParameterGroup",
        |s, p| INSTANCE.copy(s, p),
        &[
            "SourceDBParameterGroupIdentifier TargetDBParameterGroupIdentifier",
            "TargetDBParameterGroupDescription Tags",
        ],
    ),
    action(
        "DescribeEngineDefaultClusterParameters",
        engine_defaults,
        &[FAMILY, listing::PARAMETERS],
    ),
    action("DescribeEngineDefaultParameters", engine_defaults, &[FAMILY, listing::PARAMETERS]),
];

const SETTINGS: Listing = Listing {
    name: "Parameters",
    order: &["ParameterName"],
    filters: &[("parameter-name", "ParameterName")],
};

impl Level {
    fn describe(&self, state: &State<'_>, group: &Group) -> Value {
        json!({
            self.name: group.name,
            format!("{}Arn", self.group): state.arn(self.kind, &group.name),
            FAMILY: groups::family(group),
            "Description": group.description,
        })
    }

    fn named(&self, state: &State<'_>, params: &Params) -> Result<Stored<Group>> {
        groups::find(state.control, self.kind, params.required(self.name)?)
    }

    /// The same, unless it is a default group.
    fn changeable(&self, state: &State<'_>, params: &Params) -> Result<Stored<Group>> {
        let group = self.named(state, params)?;
        require(!group.value.is_default(), || {
            invalid_state(&group.value, "is a default group; create your own")
        })?;
        Ok(group)
    }

    fn create(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let (name, family) =
            (new_name(params, self.name)?, params.required(FAMILY)?.to_ascii_lowercase());
        let (engine, description) = (
            engines::of_family(state.control, &family)?,
            params.required("Description")?.to_owned(),
        );
        self.add(
            state,
            Group {
                name,
                engine,
                family: Some(family),
                description,
                tags: tags::given(params)?,
                ..Group::default()
            },
        )
    }

    fn copy(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let source = groups::find(
            state.control,
            self.kind,
            params.required(&format!("Source{}Identifier", self.group))?,
        )?;
        let name = new_name(params, &format!("Target{}Identifier", self.group))?;
        let description = params.required(&format!("Target{}Description", self.group))?.to_owned();
        self.add(state, Group { name, description, tags: tags::given(params)?, ..source.value })
    }

    fn add(&self, state: &State<'_>, group: Group) -> Result<Value> {
        // A group that a recovery has lost must not be replaced by an empty one.
        groups::reconcile(state.control, state.clusters.iter().map(|status| &status.cluster))?;
        let (name, all) = (&group.name, groups::all(state.control, self.kind)?);
        require(all.iter().all(|other| other.value.name != *name), || self.kind.exists(name))?;
        require(all.iter().filter(|group| !group.value.is_default()).count() < GROUPS_MAX, || {
            Error::new(
                "DBParameterGroupQuotaExceeded",
                format!("there may be at most {GROUPS_MAX} such groups"),
            )
        })?;
        let answer = json!({ self.group: self.describe(state, &group) });
        Stored::new(groups::key(self.kind, &group.name), group).save(state.control)?;
        Ok(answer)
    }

    fn list(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let mut chosen = match params.text(self.name) {
            Some(_) => vec![self.named(state, params)?],
            None => groups::all(state.control, self.kind)?,
        };
        chosen.retain(|Stored { value: group, .. }| {
            group.is_default()
                || state.shows(&groups::owners(self.kind, &group.name, state.every_cluster()))
        });
        let listing = Listing { name: self.groups, order: self.order, filters: &[] };
        listing.page(params, chosen.iter().map(|group| self.describe(state, &group.value)))
    }

    fn settings(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let (group, source) = (self.named(state, params)?.value, params.text("Source"));
        let mut all = match state.api.defaults.of(&group.engine) {
            Err(error) if source.is_some_and(|source| source != "user") => return Err(error),
            found => found.unwrap_or_default(),
        };
        for (name, setting) in group.parameters {
            let described = all
                .entry(name.clone())
                .or_insert_with(|| json!({ "ParameterName": name, "IsModifiable": true }));
            described["ParameterValue"] = setting.value.into();
            described["ApplyMethod"] = setting.apply_method.into();
            described["Source"] = "user".into();
        }
        SETTINGS.page(
            params,
            all.into_values().filter(|item| listing::matches(params, item, &["Source"])),
        )
    }

    fn modify(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let (mut group, given) = (self.changeable(state, params)?, params.list("Parameters")?);
        require(!given.is_empty(), || Error::new("MissingParameter", "Parameters is required"))?;
        // Earlier releases accepted any name with a dot.
        let mut values = group.value.values();
        values.retain(|name, _| !name.contains('.') || name == "rds.force_ssl");
        for parameter in given {
            let name = setting_name(parameter)?;
            let value = parameter.field("ParameterValue").and_then(Params::value);
            let value = value.filter(|value| !value.contains(['\n', '\r']));
            let value = value.ok_or_else(|| {
                Error::value(format!("{name} needs a ParameterValue of one line"))
            })?;
            state.check_parameter(&group.value.engine, &name, value)?;
            let method =
                parameter.parsed("ApplyMethod", "immediate or pending-reboot", |text| {
                    ["immediate", "pending-reboot"]
                        .into_iter()
                        .find(|own| own.eq_ignore_ascii_case(text))
                })?;
            let setting =
                Setting { value: value.into(), apply_method: method.unwrap_or("immediate").into() };
            values.insert(name.clone(), value.into());
            group.value.parameters.insert(name, setting);
        }
        require(group.value.parameters.len() <= SETTINGS_MAX, || {
            Error::value(format!("a group may have at most {SETTINGS_MAX} parameters"))
        })?;
        let checked = state.api.backend.check_parameters(&group.value.engine, &values);
        checked.map_err(|error| Error::value(format!("{error:#}")))?;
        self.publish(state, group)
    }

    fn reset(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let (mut group, given) = (self.changeable(state, params)?, params.list("Parameters")?);
        require(params.is_set("ResetAllParameters")? == given.is_empty(), || {
            Error::combination("give either ResetAllParameters or Parameters")
        })?;
        let names = given.into_iter().map(setting_name).collect::<Result<Vec<_>>>()?;
        group.value.parameters.retain(|name, _| !names.is_empty() && !names.contains(name));
        self.publish(state, group)
    }

    fn publish(&self, state: &State<'_>, mut group: Stored<Group>) -> Result<Value> {
        // Records of 0.2.0 must learn what the group sets before that changes.
        groups::reconcile(state.control, state.clusters.iter().map(|status| &status.cluster))?;
        group.value.revision += 1;
        group.save(state.control)?;
        groups::reconcile(
            state.control,
            state.control.observe_clusters()?.iter().map(|status| &status.cluster),
        )?;
        Ok(json!({ self.name: group.value.name }))
    }

    fn delete(&self, state: &State<'_>, params: &Params) -> Result<Value> {
        let group = self.changeable(state, params)?;
        let uses = |options: &CommonOptions| options.group.as_ref() == Some(&group.value.name);
        for cluster in state.clusters.iter().map(|status| &status.cluster) {
            let is_used = match self.kind == names::CLUSTER_GROUP {
                true => uses(&cluster.options.common),
                false => cluster.instances.iter().any(|instance| uses(&instance.options.common)),
            };
            let is_wanted = matches!(Operation::of(cluster), Some(Operation::Upgrade(to))
                if [&to.cluster_group, &to.instance_group].into_iter().flatten().any(|name| *name == group.value.name));
            require(!is_used && !is_wanted, || {
                invalid_state(&group.value, &format!("is in use in DB cluster {}", cluster.name))
            })?;
        }
        Ok(group.delete(state.control).map(|()| Value::Null)?)
    }
}

fn engine_defaults(state: &State<'_>, params: &Params) -> Result<Value> {
    let family = params.required(FAMILY)?;
    let mut page = SETTINGS.page(
        params,
        state.api.defaults.of(&engines::of_family(state.control, family)?)?.into_values(),
    )?;
    page[FAMILY] = family.into();
    Ok(json!({ "EngineDefaults": page }))
}

fn invalid_state(group: &Group, problem: &str) -> Error {
    Error::new("InvalidDBParameterGroupState", format!("parameter group {} {problem}", group.name))
}

fn setting_name(parameter: &Params) -> Result<String> {
    let name = match parameter.required("ParameterName")? {
        // Aurora MySQL spells only this one with a hyphen.
        "gtid-mode" => "gtid_mode",
        name => name,
    };
    let allowed = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    require(name.len() <= 128 && name.chars().all(allowed), || {
        Error::value("a ParameterName has at most 128 letters, digits, underscores and dots")
    })?;
    Ok(name.to_ascii_lowercase())
}
