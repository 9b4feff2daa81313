//! The options that creating, restoring and modifying a cluster have in common.

use registry::sizes::{SERVERLESS, class_edits, class_of};
use registry::{
    ClusterChange, ClusterSpec, ClusterStatus, DbCluster, EngineVersion, WriteForwarding,
};

use super::{aws_options, certificates, subnets, tags};
use crate::model::groups::{self, Group};
use crate::model::names::{CLUSTER_GROUP, Kind, new_name};
use crate::model::notes::{self, Edits};
use crate::model::state::State;
use crate::model::{engines, group_copies, store};
use crate::protocol::error::require;
use crate::{Error, Params, Result};

pub(super) const PARAMETERS: &str = "DBClusterIdentifier Port DBClusterParameterGroupName \
    DeletionProtection CopyTagsToSnapshot BackupRetentionPeriod BacktrackWindow PreferredBackupWindow \
    PreferredMaintenanceWindow AutoMinorVersionUpgrade ServerlessV2ScalingConfiguration \
    EnableLocalWriteForwarding EnableGlobalWriteForwarding";

pub(super) const DAY_SECONDS: u64 = 24 * 3600;
/// As on AWS, unless the installation's retention is longer.
const RETENTION_DAYS_MAX: u64 = 35;
const PAUSE_SECONDS_DEFAULT: u64 = 300;

/// What a request says of them.
#[derive(Default)]
pub(super) struct Options {
    edits: Edits,
    group: Option<Group>,
    auto_pause: Option<Option<u64>>,
    forward_locally: Option<bool>,
    forward_globally: Option<bool>,
}

impl Options {
    pub fn read(
        state: &State<'_>,
        params: &Params,
        engine: &EngineVersion,
        known: Option<&DbCluster>,
    ) -> Result<Options> {
        let mut options = Options { edits: shared_edits(state, params)?, ..Options::default() };
        if let Some(protected) = params.flag("DeletionProtection")? {
            options.edits.insert(notes::DELETION_PROTECTION.into(), Some(protected.to_string()));
        }
        if let Some(version) = params.text("EngineVersion") {
            engines::check_minor(state.control, engine, version)?;
            options.edits.insert(notes::ENGINE_VERSION.into(), Some(version.to_owned()));
        }
        options.read_retention(state, params, known)?;
        let forwards = |parameter: &str| {
            require(engine.can_forward_writes() || !params.is_set(parameter)?, || {
                Error::combination(format!(
                    "{parameter} is not available for {}",
                    engines::name(engine)
                ))
            })?;
            params.flag(parameter)
        };
        options.forward_locally = forwards("EnableLocalWriteForwarding")?;
        options.forward_globally = forwards("EnableGlobalWriteForwarding")?;
        if let Some(scaling) = params.field("ServerlessV2ScalingConfiguration") {
            options.read_scaling(scaling)?;
        }
        let group = group(state, params, ("DBClusterParameterGroupName", CLUSTER_GROUP), engine);
        // Here AWS uses another code than in the actions on groups.
        options.group = group.map_err(|error| match error.status() {
            404 => Error::new("DBClusterParameterGroupNotFound", error),
            _ => error,
        })?;
        Ok(options)
    }

    /// `known` is the cluster that is being changed.
    fn read_retention(
        &mut self,
        state: &State<'_>,
        params: &Params,
        known: Option<&DbCluster>,
    ) -> Result<()> {
        const PERIOD: &str = "BackupRetentionPeriod";
        const WINDOW: &str = "BacktrackWindow";
        let mut own = known.and_then(|cluster| state.retentions.get(&cluster.name).copied());
        if let Some(days) = params.number(PERIOD, 0..=u64::from(u32::MAX))? {
            own = (days > 0).then_some(days * DAY_SECONDS);
            if days > 0 {
                let most =
                    (state.require_backup(PERIOD)?.as_secs() / DAY_SECONDS).max(RETENTION_DAYS_MAX);
                require(days <= most, || Error::value(format!("{PERIOD} can be at most {most}")))?;
            }
            self.edits
                .insert(registry::BACKUP_RETENTION.into(), own.map(|seconds| seconds.to_string()));
            self.edits.insert(notes::RETENTION_DAYS.into(), (days == 0).then(|| days.to_string()));
        }
        let Some(window) = params.number(WINDOW, 0..=u64::from(u32::MAX))? else { return Ok(()) };
        if window > 0 {
            let default = state.require_backup(WINDOW)?.as_secs();
            let most = own.unwrap_or(default).max(default);
            require(window <= most, || {
                Error::value(format!("{WINDOW} can be at most {most}; raise {PERIOD} for more"))
            })?;
        }
        self.edits.insert(notes::BACKTRACK_WINDOW.into(), Some(window.to_string()));
        Ok(())
    }

    /// A minimum of zero turns auto-pause on.
    fn read_scaling(&mut self, scaling: &Params) -> Result<()> {
        let capacity = |name| {
            scaling.required(name)?;
            Ok::<_, Error>(scaling.number(name, 0.0..=256.0)?.unwrap_or_default())
        };
        let (least, most): (f64, f64) = (capacity("MinCapacity")?, capacity("MaxCapacity")?);
        require(least <= most, || Error::combination("MinCapacity must not exceed MaxCapacity"))?;
        let seconds = scaling.number("SecondsUntilAutoPause", 3..=DAY_SECONDS)?;
        require(seconds.is_none() || least == 0.0, || {
            Error::combination("SecondsUntilAutoPause needs a MinCapacity of 0")
        })?;
        self.auto_pause = Some((least == 0.0).then(|| seconds.unwrap_or(PAUSE_SECONDS_DEFAULT)));
        self.edits.insert(notes::CAPACITY_MIN.into(), Some(least.to_string()));
        self.edits.insert(notes::CAPACITY_MAX.into(), Some(most.to_string()));
        Ok(())
    }

    fn write_forwarding(&self, old: WriteForwarding) -> WriteForwarding {
        WriteForwarding {
            local: self.forward_locally.unwrap_or(old.local),
            global: self.forward_globally.unwrap_or(old.global),
        }
    }

    /// Takes out what belongs to the new version of an upgrade; returns the parameter group's name.
    pub fn postpone(&mut self) -> Option<String> {
        self.edits.remove(notes::ENGINE_VERSION);
        self.group.take().map(|group| group.name)
    }

    pub fn changes(self, cluster: &DbCluster) -> Vec<ClusterChange> {
        let forwarding = self.write_forwarding(cluster.write_forwarding);
        let parameters = self.group.iter().flat_map(|group| group_copies::apply(cluster, group));
        let auto_pause = self.auto_pause.map(ClusterChange::AutoPause);
        let capacity =
            self.edits.get(notes::CAPACITY_MAX).and_then(|most| most.as_ref()?.parse().ok());
        let serverless = cluster
            .instances
            .iter()
            .filter(|instance| capacity.is_some() && class_of(instance) == SERVERLESS);
        let resized = serverless.map(|instance| ClusterChange::ModifyInstance {
            name: instance.name.clone(),
            tier: None,
            parameters: None,
            annotations: class_edits(SERVERLESS, capacity).unwrap_or_default(),
        });
        [ClusterChange::Annotate(self.edits), ClusterChange::WriteForwarding(forwarding)]
            .into_iter()
            .chain(parameters)
            .chain(auto_pause)
            .chain(resized)
            .collect()
    }
}

/// The options that instances have too. Sixfold backs up continuously and has no scheduled maintenance, so the
/// windows are only kept.
pub(super) fn shared_edits(state: &State<'_>, params: &Params) -> Result<Edits> {
    certificates::check(state, params)?;
    let mut edits = aws_options::edits(params)?;
    for (parameter, note) in [
        ("CopyTagsToSnapshot", notes::COPY_TAGS),
        ("AutoMinorVersionUpgrade", notes::MINOR_UPGRADES),
    ] {
        edits.extend(params.flag(parameter)?.map(|flag| (note.into(), Some(flag.to_string()))));
    }
    for (parameter, note, example) in [
        ("PreferredBackupWindow", notes::BACKUP_WINDOW, "03:00-04:00"),
        ("PreferredMaintenanceWindow", notes::MAINTENANCE_WINDOW, "sun:03:00-sun:04:00"),
    ] {
        let window = params.parsed(parameter, &format!("a period such as {example}"), |text| {
            let alike = |(a, b): (char, char)| {
                a == b
                    || (a.is_ascii_digit() && b.is_ascii_digit())
                    || (a.is_ascii_alphabetic() && b.is_ascii_alphabetic())
            };
            let is_valid =
                text.len() == example.len() && text.chars().zip(example.chars()).all(alike);
            is_valid.then(|| text.to_ascii_lowercase())
        })?;
        edits.extend(window.map(|window| (note.into(), Some(window))));
    }
    Ok(edits)
}

/// The parameter group that a request names, which must be for this engine.
pub(super) fn group(
    state: &State<'_>,
    params: &Params,
    (parameter, kind): (&str, Kind),
    engine: &EngineVersion,
) -> Result<Option<Group>> {
    let Some(name) = params.text(parameter) else { return Ok(None) };
    let group = groups::find(state.control, kind, name)?.value;
    require(engines::has_family(engine, &group.family()), || {
        let (own, needed) = (group.family(), engines::family(engine));
        Error::combination(format!("{parameter} {name} is of family {own}, but {needed} is needed"))
    })?;
    Ok(Some(group))
}

pub(super) fn check_encryption(state: &State<'_>, params: &Params) -> Result<()> {
    require(state.is_encrypted || !params.is_set("StorageEncrypted")?, || {
        Error::combination(
            "StorageEncrypted needs a master key on every storage node; see `sixfold key --help`",
        )
    })
}

/// The request for a new cluster, but for its master user and its volume.
pub(super) fn new_cluster(
    state: &State<'_>,
    params: &Params,
    engine: EngineVersion,
) -> Result<ClusterSpec> {
    let name = new_name(params, "DBClusterIdentifier")?;
    state.require_free(&name)?;
    check_encryption(state, params)?;
    require(
        params.texts("AvailabilityZones")?.iter().all(|zone| state.zones.contains(*zone)),
        || {
            let zones: Vec<&str> = state.zones.iter().map(String::as_str).collect();
            Error::value(format!("AvailabilityZones can name only {}", zones.join(", ")))
        },
    )?;
    let mut options = Options::read(state, params, &engine, None)?;
    options.edits.extend(options.group.iter().flat_map(group_copies::cluster_edits));
    if let Some(name) = params.text(subnets::NAME) {
        options.edits.extend(state.subnet_group(name)?.value.edits());
    }
    Ok(ClusterSpec {
        name,
        engine,
        port: params.number("Port", 1150..=u16::MAX)?,
        write_forwarding: options.write_forwarding(WriteForwarding::default()),
        parameters: options.group.as_ref().map(Group::values).unwrap_or_default(),
        auto_pause_seconds: options.auto_pause.flatten(),
        annotations: notes::initial(options.edits, tags::given(params)?),
        ..ClusterSpec::default()
    })
}

pub(super) fn create(state: &State<'_>, spec: &ClusterSpec) -> Result<ClusterStatus> {
    state.control.create_cluster(spec).map_err(|error| match error.code() {
        // Another request has taken the name; the next attempt sees that.
        Some(registry::ProblemCode::InUse) if state.control.cluster(&spec.name).is_ok() => {
            Error::new(store::CONFLICT, error)
        }
        _ => error.into(),
    })
}
