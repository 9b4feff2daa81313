//! Actions on instances.

use registry::{ClusterChange, ClusterStatus, DbState, InstanceSpec, InstanceStatus, ProblemCode};
use serde_json::{Value, json};

use super::listing::{self, Listing};
use super::{Action, action, clusters, options, tags};
use crate::model::events::Source;
use crate::model::groups::{self, Group};
use crate::model::login::Login;
use crate::model::names::{INSTANCE, INSTANCE_GROUP, new_name};
use crate::model::notes::{self, Edits};
use crate::model::state::{self, State};
use crate::model::{engines, store};
use crate::protocol::error::require;
use crate::{Error, Params, Result};

const OPTIONS: &str = "DBInstanceIdentifier DBInstanceClass Engine EngineVersion PromotionTier \
    DBParameterGroupName AutoMinorVersionUpgrade CopyTagsToSnapshot PreferredMaintenanceWindow";
/// The class of an instance that was not created through this API.
const CLASS_DEFAULT: &str = "db.sixfold";

pub(super) const ACTIONS: &[Action] = &[
    action("CreateDBInstance", create, &[OPTIONS, "DBClusterIdentifier AvailabilityZone Tags"]),
    action("DescribeDBInstances", list, &["DBInstanceIdentifier", listing::PARAMETERS]),
    action("ModifyDBInstance", modify, &[OPTIONS, "ApplyImmediately"]),
    action("RebootDBInstance", reboot, &["DBInstanceIdentifier"]),
    action(
        "DeleteDBInstance",
        delete,
        &["DBInstanceIdentifier SkipFinalSnapshot DeleteAutomatedBackups"],
    ),
];

const LISTING: Listing = Listing {
    name: "DBInstances",
    order: &["DBInstanceIdentifier"],
    filters: &[
        ("db-cluster-id", "DBClusterIdentifier"),
        ("db-instance-id", "DBInstanceIdentifier"),
        ("dbi-resource-id", "DbiResourceId"),
        ("engine", "Engine"),
    ],
};

pub(super) fn invalid_state(name: &str, problem: &str) -> Error {
    Error::new("InvalidDBInstanceState", format!("DB instance {name} {problem}"))
}

pub(super) fn apply_status(status: &ClusterStatus, observed: &InstanceStatus) -> &'static str {
    if status.state == DbState::Modifying {
        "applying"
    } else if observed.state == DbState::Available && observed.problem.is_some() {
        "failed-to-apply"
    } else if observed.pending_reboot {
        "pending-reboot"
    } else {
        "in-sync"
    }
}

fn describe(state: &State<'_>, status: &ClusterStatus, at: usize) -> Value {
    let (cluster, login) = (&status.cluster, Login::of(&status.cluster));
    let (instance, observed) = (&cluster.instances[at], &status.instances[at]);
    let (annotations, address) = (&instance.annotations, instance.listener.address);
    let host = cluster.instance_dns_name(instance).unwrap_or_else(|| address.ip().to_string());
    let failure =
        cluster.annotations.get(notes::FAILURE).filter(|_| observed.state != DbState::Deleting);
    let stall = status.problem.as_ref().filter(|_| state::is_stall(status.state));
    let problems = failure.into_iter().chain(observed.problem.as_ref().or(stall));
    let problems = problems
        .map(|message| json!({ "StatusType": "instance", "Normal": false, "Message": message }));
    let is_full = status.state == DbState::StorageFull && observed.is_writer;
    let own_state = match observed.state {
        DbState::Available if is_full => DbState::StorageFull,
        state => state,
    };
    json!({
        "DBInstanceIdentifier": instance.name,
        "DBInstanceArn": state.arn(INSTANCE, &instance.name),
        "DbiResourceId": format!("db-{:016X}", instance.id),
        "DBClusterIdentifier": cluster.name,
        "DBInstanceStatus": if failure.is_some() { "failed" } else { state::state_name(own_state) },
        "StatusInfos": problems.collect::<Vec<_>>(),
        "InstanceCreateTime": annotations.get(notes::CREATED),
        "DBInstanceClass": annotations.get(notes::CLASS).map_or(CLASS_DEFAULT, String::as_str),
        "Engine": engines::name(&cluster.engine),
        "EngineVersion": cluster.engine.version,
        "Endpoint": { "Address": host, "Port": address.port() },
        "AvailabilityZone": instance.zone,
        "PromotionTier": instance.tier,
        "MasterUsername": login.user(&cluster.engine),
        "DBName": login.database,
        "DBParameterGroups": [{
            "DBParameterGroupName": groups::name_in(annotations, &cluster.engine),
            "ParameterApplyStatus": apply_status(status, observed),
        }],
        "StorageType": "aurora",
        "StorageEncrypted": state.is_encrypted,
        "BackupRetentionPeriod": clusters::retention_days(state, cluster),
        "PreferredMaintenanceWindow": annotations.get(notes::MAINTENANCE_WINDOW),
        "AutoMinorVersionUpgrade": notes::is_set(annotations, notes::MINOR_UPGRADES),
        "CopyTagsToSnapshot": notes::is_set(annotations, notes::COPY_TAGS),
        "PendingModifiedValues": {},
        "TagList": tags::describe(&notes::tags(annotations)),
    })
}

pub(super) fn describe_all(state: &State<'_>) -> Vec<Value> {
    let all = state
        .clusters
        .iter()
        .flat_map(|status| (0..status.instances.len()).map(move |at| (status, at)));
    all.map(|(status, at)| describe(state, status, at)).collect()
}

fn answer(state: &State<'_>, status: &ClusterStatus, name: &str) -> Value {
    let at = status.instances.iter().position(|instance| instance.name == name);
    let gone = || json!({ "DBInstanceIdentifier": name, "DBInstanceStatus": "deleting" });
    json!({ "DBInstance": at.map_or_else(gone, |at| describe(state, status, at)) })
}

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    match params.text("DBInstanceIdentifier").map(|name| state.instance(name)).transpose()? {
        Some((status, at)) => LISTING.page(params, [describe(state, status, at)]),
        None => LISTING.page(params, describe_all(state)),
    }
}

/// The annotations, tier and parameter group that a request gives.
fn read_options(
    state: &State<'_>,
    params: &Params,
    status: &ClusterStatus,
) -> Result<(Edits, Option<u8>, Option<Group>)> {
    let engine = &status.cluster.engine;
    state.require_alive(status)?;
    engines::check_same(params, engine)?;
    let mut edits = options::shared_edits(params)?;
    let class = params.parsed("DBInstanceClass", "a name such as db.r6g.large", |class| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || ".-".contains(c);
        (class.starts_with("db.") && class.len() <= 63 && class.chars().all(allowed))
            .then(|| class.to_owned())
    })?;
    edits.extend(class.map(|class| (notes::CLASS.to_owned(), Some(class))));
    let group = options::group(state, params, ("DBParameterGroupName", INSTANCE_GROUP), engine)?;
    edits.extend(group.iter().flat_map(Group::edits));
    Ok((edits, params.number("PromotionTier", 0..=15)?, group))
}

fn create(state: &State<'_>, params: &Params) -> Result<Value> {
    let name = new_name(params, "DBInstanceIdentifier")?;
    require(params.text("DBClusterIdentifier").is_some(), || {
        Error::combination(
            "DBClusterIdentifier is required, since every instance belongs to a cluster",
        )
    })?;
    let status = state.named_cluster(params)?;
    require(state.instance(&name).is_err(), || INSTANCE.exists(&name))?;
    params.required("DBInstanceClass")?;
    let (edits, tier, group) = read_options(state, params, status)?;
    let spec = InstanceSpec {
        name: name.clone(),
        zone: params.text("AvailabilityZone").map(str::to_owned),
        tier,
        parameters: group.map(|group| group.values()).unwrap_or_default(),
        annotations: notes::initial(edits, tags::given(params)?),
    };
    let cluster = &status.cluster;
    let changes = vec![ClusterChange::AddInstance(spec)];
    let changed = state.control.change_cluster_at(&cluster.name, Some(cluster.version), changes);
    let is_taken = || State::load(state.api).is_ok_and(|now| now.instance(&name).is_ok());
    let changed = changed.map_err(|error| match error.code() {
        Some(ProblemCode::InUse) if is_taken() => Error::new(store::CONFLICT, error),
        Some(ProblemCode::InUse) => Error::new("InstanceQuotaExceeded", error),
        _ => error.into(),
    })?;
    Ok(answer(state, &changed, &name))
}

/// The cluster and the observed state of the instance in `DBInstanceIdentifier`.
fn named<'a>(
    state: &'a State<'_>,
    params: &Params,
) -> Result<(&'a ClusterStatus, &'a InstanceStatus)> {
    let (status, at) = state.instance(params.required("DBInstanceIdentifier")?)?;
    Ok((status, &status.instances[at]))
}

fn change(
    state: &State<'_>,
    status: &ClusterStatus,
    name: &str,
    change: ClusterChange,
) -> Result<Value> {
    let changed =
        state.change(&status.cluster, vec![change]).map_err(|error| match error.code {
            "InvalidDBClusterStateFault" => Error::new("InvalidDBInstanceState", error),
            _ => error,
        })?;
    Ok(answer(state, &changed, name))
}

fn modify(state: &State<'_>, params: &Params) -> Result<Value> {
    let (status, InstanceStatus { name, .. }) = named(state, params)?;
    let (annotations, tier, group) = read_options(state, params, status)?;
    let parameters = group.map(|group| group.values());
    change(
        state,
        status,
        name,
        ClusterChange::ModifyInstance { name: name.clone(), tier, parameters, annotations },
    )
}

fn reboot(state: &State<'_>, params: &Params) -> Result<Value> {
    let (status, InstanceStatus { name, .. }) = named(state, params)?;
    let answer = change(state, status, name, ClusterChange::Reboot(name.clone()))?;
    Source::instance(&status.cluster.name, name).record(
        state.control,
        "availability",
        "DB instance is restarting",
    );
    Ok(answer)
}

fn delete(state: &State<'_>, params: &Params) -> Result<Value> {
    let (status, observed) = named(state, params)?;
    let (cluster, name) = (&status.cluster, &observed.name);
    // The Terraform provider matches on these words.
    require(observed.state != DbState::Deleting, || {
        invalid_state(name, "is already being deleted")
    })?;
    let is_last =
        status.instances.iter().all(|of| of.name == *name || of.state == DbState::Deleting);
    require(!is_last || !notes::is_set(&cluster.annotations, notes::DELETION_PROTECTION), || {
        Error::combination(format!(
            "{name} is the last instance of the protected DB cluster {}; {}",
            cluster.name,
            super::clusters::how_to_unprotect(&cluster.name)
        ))
    })?;
    change(state, status, name, ClusterChange::RemoveInstance(name.clone()))
}
