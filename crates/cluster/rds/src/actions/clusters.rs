//! Actions on clusters.

use std::time::{Duration, Instant};

use registry::{
    ClusterChange, ClusterPhase, ClusterStatus, DbCluster, DbState, EngineVersion, MasterUser,
    SwitchOver, WriteForwarding,
};
use serde_json::{Value, json};

use super::listing::{self, Listing};
use super::options::{self, DAY_SECONDS};
use super::{Action, action, aws_options, global, instances, snapshots, tags};
use crate::model::events::Source;
use crate::model::login::Login;
use crate::model::names::{CLUSTER, new_name};
use crate::model::notes::{self, Operation};
use crate::model::state::{self, State, invalid_state};
use crate::model::{self, engines, groups, store, subnets};
use crate::protocol::error::require;
use crate::{Error, Params, Result};

/// Below the SDKs' read timeout of a minute.
const RESUMES_WITHIN: Duration = Duration::from_secs(45);
const POLL_EVERY: Duration = Duration::from_millis(100);

pub(super) const ACTIONS: &[Action] = &[
    action(
        "CreateDBCluster",
        create,
        &[
            options::PARAMETERS,
            "Engine EngineVersion MasterUsername MasterUserPassword DatabaseName AvailabilityZones",
            "StorageEncrypted Tags GlobalClusterIdentifier DBSubnetGroupName",
            aws_options::PARAMETERS,
        ],
    ),
    action("DescribeDBClusters", list, &["DBClusterIdentifier IncludeShared", listing::PARAMETERS]),
    action("StopDBCluster", stop, &["DBClusterIdentifier"]),
    action("StartDBCluster", start, &["DBClusterIdentifier"]),
    action("FailoverDBCluster", fail_over, &["DBClusterIdentifier TargetDBInstanceIdentifier"]),
    action(
        "DeleteDBCluster",
        delete,
        &["DBClusterIdentifier SkipFinalSnapshot FinalDBSnapshotIdentifier DeleteAutomatedBackups"],
    ),
];

const LISTING: Listing = Listing {
    name: "DBClusters",
    order: &["DBClusterIdentifier"],
    filters: &[
        ("clone-group-id", "CloneGroupId"),
        ("db-cluster-id", "DBClusterIdentifier"),
        ("db-cluster-resource-id", "DbClusterResourceId"),
        ("engine", "Engine"),
        ("engine-mode", "EngineMode"),
    ],
};

pub(super) fn resource_id(id: u64) -> String {
    format!("cluster-{id:016X}")
}

pub(super) fn retention_days(state: &State<'_>, cluster: &DbCluster) -> u64 {
    let Some(default) = state.retention else { return 0 };
    // The state is from before the request, which may have changed the cluster.
    let is_known = |status: &ClusterStatus| {
        status.cluster.name == cluster.name
            && status.cluster.annotations.contains_key(registry::BACKUP_RETENTION)
    };
    let of_volume = state
        .retentions
        .get(&cluster.name)
        .copied()
        .filter(|_| !state.clusters.iter().any(is_known));
    if let Some(seconds) =
        notes::get(&cluster.annotations, registry::BACKUP_RETENTION).or(of_volume)
    {
        return seconds / DAY_SECONDS;
    }
    let most = default.as_secs() / DAY_SECONDS;
    notes::get(&cluster.annotations, notes::RETENTION_DAYS).unwrap_or(most).min(most)
}

pub(super) fn describe(state: &State<'_>, status: &ClusterStatus) -> Value {
    let cluster = &status.cluster;
    let annotations = &cluster.annotations;
    let (login, host) = (Login::of(cluster), |endpoint: &str| cluster.client_host(endpoint));
    let custom = cluster.endpoints.iter().filter(|endpoint| state::is_custom(endpoint));
    let members = cluster.instances.iter().zip(&status.instances).map(|(instance, observed)| {
        json!({
            "DBInstanceIdentifier": instance.name,
            "IsClusterWriter": observed.is_writer,
            "DBClusterParameterGroupStatus": instances::apply_status(status, observed),
            "PromotionTier": instance.tier,
        })
    });
    let problems = annotations.get(notes::FAILURE).into_iter().chain(&status.problem);
    let problems = problems
        .map(|message| json!({ "StatusType": "cluster", "Normal": false, "Message": message }));
    let elsewhere = cluster.endpoints.iter().filter(|endpoint| host(&endpoint.name).is_none());
    let elsewhere = elsewhere.filter_map(|endpoint| {
        let (name, address) = (&endpoint.name, cluster.client_address(&endpoint.name)?);
        let message = format!(
            "Endpoint {name} is at {address}, since no host had an address left on the cluster's port"
        );
        Some(json!({ "StatusType": "endpoint", "Normal": true, "Message": message }))
    });
    let activation = cluster.volume.and_then(|id| admin::volumes::activation(state.control, id));
    let inactive = activation.and_then(|known| {
        let (notice, note) = (known.notice(&cluster.name)?, admin::volumes::subscriptions_note(&known));
        let message = format!("{notice}, or call the SQL routine sixfold_activate() as the master user{note}");
        Some(json!({ "StatusType": "activation", "Normal": false, "Status": "inactive", "Message": message }))
    });
    let scaling = notes::get::<f64>(annotations, notes::CAPACITY_MAX).map(|most| {
        json!({
            "MinCapacity": notes::get::<f64>(annotations, notes::CAPACITY_MIN),
            "MaxCapacity": most,
            "SecondsUntilAutoPause": cluster.auto_pause_seconds,
        })
    });
    let global = state.global_of(cluster).map(|view| view.config.name.clone());
    let mut described = json!({
        "DBClusterIdentifier": cluster.name,
        "DBClusterArn": state.arn(CLUSTER, &cluster.name),
        "DbClusterResourceId": resource_id(cluster.id),
        "Status": state.status(status),
        "StatusInfos": problems.chain(elsewhere).chain(inactive).chain(dialect_note(cluster)).collect::<Vec<_>>(),
        "ClusterCreateTime": annotations.get(notes::CREATED),
        "Engine": engines::name(&cluster.engine),
        "EngineVersion": engines::version_of(cluster),
        "EngineMode": "provisioned",
        "Endpoint": host(registry::WRITER_ENDPOINT),
        "ReaderEndpoint": host(registry::READER_ENDPOINT),
        "CustomEndpoints": custom.filter_map(|endpoint| host(&endpoint.name)).collect::<Vec<_>>(),
        "Port": cluster.port,
        "MasterUsername": login.user(&cluster.engine),
        "DatabaseName": login.database,
        "AvailabilityZones": state.zones,
        "MultiAZ": cluster.instances.windows(2).any(|pair| pair[0].zone != pair[1].zone),
        "DBClusterMembers": members.collect::<Vec<_>>(),
        "DBClusterParameterGroup": groups::name_in(annotations, cluster),
        "StorageEncrypted": state.is_encrypted,
        "BackupRetentionPeriod": retention_days(state, cluster),
        "BacktrackWindow": notes::get::<u64>(annotations, notes::BACKTRACK_WINDOW),
        "PreferredBackupWindow": annotations.get(notes::BACKUP_WINDOW),
        "PreferredMaintenanceWindow": annotations.get(notes::MAINTENANCE_WINDOW),
        "AutoMinorVersionUpgrade": notes::get::<bool>(annotations, notes::MINOR_UPGRADES),
        "DeletionProtection": notes::is_set(annotations, notes::DELETION_PROTECTION),
        "CopyTagsToSnapshot": notes::is_set(annotations, notes::COPY_TAGS),
        "ServerlessV2ScalingConfiguration": scaling,
        "GlobalClusterIdentifier": global.or_else(|| Operation::joins(cluster)),
        "TagList": tags::describe(&notes::tags(annotations)),
    });
    aws_options::describe(&[annotations], &mut described);
    // AWS leaves out the standard type, and Terraform expects that.
    if described["StorageType"] == "aurora" {
        described["StorageType"].take();
    }
    described["DBSubnetGroup"] = subnets::name_of(cluster).into();
    described["CloneGroupId"] = clone_group(state, cluster).into();
    described["ReadReplicaIdentifiers"] = json!([]);
    described["HttpEndpointEnabled"] = false.into();
    described["ActivityStreamStatus"] = "stopped".into();
    add_restorable_times(state, cluster, &mut described);
    add_write_forwarding(status, &mut described);
    described
}

/// Says which server is behind a version number of Aurora's.
fn dialect_note(cluster: &DbCluster) -> Option<Value> {
    let (engine, given) = (&cluster.engine, engines::version_of(cluster));
    let message = format!(
        "EngineVersion {given} runs as {} {}, with its SQL dialect",
        engine.profile().server,
        engine.version
    );
    engines::aurora_version(engine, given)
        .map(|_| json!({ "StatusType": "engine", "Normal": true, "Message": message }))
}

/// As a UUID, if the cluster is a clone or has one.
fn clone_group(state: &State<'_>, cluster: &DbCluster) -> Option<String> {
    let of = |cluster: &DbCluster| notes::get::<u64>(&cluster.annotations, notes::CLONE_GROUP);
    let id = of(cluster).or_else(|| {
        state.clusters.iter().filter_map(|other| of(&other.cluster)).find(|id| *id == cluster.id)
    })?;
    Some(format!("{:08x}-0000-4000-8000-{:012x}", id >> 32, id as u32))
}

fn add_write_forwarding(
    ClusterStatus { cluster, instances, .. }: &ClusterStatus,
    described: &mut Value,
) {
    let is_pending = instances.iter().any(|instance| instance.pending_forwarding);
    let status = |is_on: bool, applies: bool| match (is_on, applies && is_pending) {
        (true, true) => "enabling",
        (true, false) => "enabled",
        (false, true) => "disabling",
        (false, false) => "disabled",
    };
    let (WriteForwarding { local, global }, secondary) =
        (cluster.write_forwarding, cluster.secondary);
    described["LocalWriteForwardingStatus"] = status(local, !secondary).into();
    described["GlobalWriteForwardingStatus"] = status(global && secondary, secondary).into();
    described["GlobalWriteForwardingRequested"] = global.into();
}

fn add_restorable_times(state: &State<'_>, cluster: &DbCluster, described: &mut Value) {
    let periods = state.restorable(cluster);
    described["EarliestRestorableTime"] = json!(periods.first().map(|(from, _)| from.to_string()));
    described["LatestRestorableTime"] = json!(periods.last().map(|(_, to)| to.to_string()));
}

pub(super) fn answer(state: &State<'_>, status: &ClusterStatus) -> Value {
    json!({ "DBCluster": describe(state, status) })
}

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    let chosen = match params.text("DBClusterIdentifier") {
        Some(name) => std::slice::from_ref(state.cluster(name)?),
        None => &state.clusters,
    };
    let volumes: Vec<_> = chosen.iter().map(|status| state.lineage(&status.cluster)).collect();
    state.api.timelines.refresh(&volumes);
    LISTING.page(params, chosen.iter().map(|status| describe(state, status)))
}

pub(super) fn master(
    state: &State<'_>,
    engine: &EngineVersion,
    name: &str,
    password: &str,
) -> Result<MasterUser> {
    require((8..=128).contains(&password.chars().count()), || {
        Error::value("MasterUserPassword must have 8 to 128 characters")
    })?;
    let master = state.api.backend.master_user(engine, name, password);
    master.map_err(|error| Error::value(format!("MasterUsername: {error:#}")))
}

pub(super) fn sql_name(params: &Params, parameter: &str) -> Result<Option<String>> {
    params.parsed(parameter, "a letter and then up to 62 letters, digits or underscores", |name| {
        let is_valid = name.len() <= 63
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        is_valid.then(|| name.to_owned())
    })
}

fn create(state: &State<'_>, params: &Params) -> Result<Value> {
    let mut spec = options::new_cluster(state, params, engines::choose(state.control, params)?)?;
    if let Some(name) = params.text("GlobalClusterIdentifier") {
        global::prepare_member(state, name, &mut spec)?;
    }
    if spec.secondary {
        for parameter in ["MasterUsername", "MasterUserPassword", "DatabaseName"] {
            require(params.text(parameter).is_none(), || {
                Error::combination(format!(
                    "a secondary has its {parameter} from the primary; leave it out"
                ))
            })?;
        }
    } else {
        params.required("MasterUsername")?;
        let name = sql_name(params, "MasterUsername")?.unwrap_or_default();
        spec.master =
            Some(master(state, &spec.engine, &name, params.required("MasterUserPassword")?)?);
        spec.database = sql_name(params, "DatabaseName")?.or(spec.database);
    }
    Ok(answer(state, &options::create(state, &spec)?))
}

fn stop(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.named_cluster(params)?;
    state.require_status(status, &["available"])?;
    Ok(answer(state, &state.change(&status.cluster, vec![ClusterChange::Stop])?))
}

fn start(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.named_cluster(params)?;
    state.require_status(status, &["stopped"])?;
    Ok(answer(state, &state.change(&status.cluster, vec![ClusterChange::Start])?))
}

/// Starts a paused cluster and waits for its instances. Returns the error with which the action starts again.
pub(super) fn resume(state: &State<'_>, cluster: &DbCluster) -> Result<Error> {
    let (mut now, begun) = (state.change(cluster, vec![ClusterChange::Start])?, Instant::now());
    while now.state == DbState::Starting && begun.elapsed() < RESUMES_WITHIN {
        std::thread::sleep(POLL_EVERY);
        now = state.control.cluster(&cluster.name)?;
    }
    Ok(Error::new(store::CONFLICT, "the cluster was paused"))
}

fn fail_over(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.named_cluster(params)?;
    let cluster = &status.cluster;
    state.require_status(status, &["available", "backing-up"])?;
    if cluster.phase == ClusterPhase::Paused {
        return Err(resume(state, cluster)?);
    }
    let target = params.text("TargetDBInstanceIdentifier").map(|name| {
        let (owner, at) = state.instance(name)?;
        let observed = &owner.instances[at];
        let is_fit = owner.cluster.id == cluster.id
            && !observed.is_writer
            && matches!(observed.state, DbState::Available | DbState::Stalled);
        let unfit = || format!("is not a running replica of DB cluster {}", cluster.name);
        require(is_fit, || instances::invalid_state(name, &unfit()))?;
        Ok::<_, Error>(owner.cluster.instances[at].process.clone())
    });
    let request = SwitchOver { target: target.transpose()? };
    let begun = state.control.switch_over(state.database_volume(cluster)?.id, &request);
    let begun = begun.map_err(|error| match error.is_temporary() {
        true => Error::unavailable(error),
        false => invalid_state(cluster, &format!("cannot fail over: {error}")),
    })?;
    let target = cluster.instances.iter().find(|instance| instance.process == begun.to);
    let message =
        format!("Started failover to DB instance {}", target.map_or(&begun.to, |of| &of.name));
    Source::cluster(&cluster.name).record(state.control, "failover", &message);
    let mut answer = answer(state, status);
    answer["DBCluster"]["Status"] = "failing-over".into();
    Ok(answer)
}

/// The end of a refusal that deletion protection causes.
pub(super) fn how_to_unprotect(cluster: &str) -> String {
    format!(
        "disable deletion protection first, with `aws rds modify-db-cluster --endpoint-url URL \
         --db-cluster-identifier {cluster} --no-deletion-protection`"
    )
}

fn delete(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.named_cluster(params)?;
    let cluster = &status.cluster;
    // The Terraform provider matches on "disable deletion pro" and on "is a part of a global cluster".
    require(!notes::is_set(&cluster.annotations, notes::DELETION_PROTECTION), || {
        Error::combination(format!(
            "DB cluster {} is protected; {}",
            cluster.name,
            how_to_unprotect(&cluster.name)
        ))
    })?;
    require(!cluster.external, || {
        invalid_state(cluster, "belongs to `sixfold dev up` and cannot be deleted")
    })?;
    require(state.global_of(cluster).is_none(), || {
        invalid_state(cluster, "is a part of a global cluster; remove it from that first")
    })?;
    require(status.instances.iter().all(|instance| instance.state == DbState::Deleting), || {
        invalid_state(cluster, "still has DB instances; delete them first")
    })?;
    let snapshot = final_snapshot(state, params, cluster)?;
    match Operation::of(cluster) {
        _ if state::is_being_removed(cluster) => return Ok(answer(state, status)),
        // A deletion that waits for its snapshot can be told to go on without.
        Some(Operation::Delete { .. }) if snapshot.is_none() => {}
        Some(_) => state.require_status(status, &["available"])?,
        None => {}
    }
    // Unlike on AWS, the backup stays unless the request says otherwise.
    let deletes_backup = params.is_set("DeleteAutomatedBackups")? && state.retention.is_some();
    let mut edits = notes::edit(notes::OPERATION, Some(Operation::Delete { snapshot }.to_note()));
    edits.insert(notes::DELETE_BACKUP.into(), deletes_backup.then(|| true.to_string()));
    Ok(answer(state, &state.change(cluster, vec![ClusterChange::Annotate(edits)])?))
}

fn final_snapshot(
    state: &State<'_>,
    params: &Params,
    cluster: &DbCluster,
) -> Result<Option<(String, String)>> {
    const NAME: &str = "FinalDBSnapshotIdentifier";
    require(params.is_set("SkipFinalSnapshot")? != params.text(NAME).is_some(), || {
        Error::combination(format!("give either {NAME} or SkipFinalSnapshot"))
    })?;
    if params.text(NAME).is_none() {
        return Ok(None);
    }
    let name = new_name(params, NAME)?;
    snapshots::check_new(state, cluster, &name)?;
    let backup_name = model::snapshots::new_backup_name(&name);
    Ok(Some((name, backup_name)))
}
