//! The request that creates or changes a cluster, and its one validation (rule O40). Front ends only translate into it.

use registry::pooling::Pooler;
use registry::{
    Client, ClusterDefinition, ClusterEdits, ClusterRecord, ClusterUpdate, DISCARD_INHERITED,
    DbState, EngineVersion, GlobalDatabase, InstanceDefinition, MasterUser, ObservedCluster,
    Parameters, WriteForwarding,
};

use crate::Progress;
use crate::backups::Retention;
use crate::cluster_settings::{check_instances, check_other_regions, check_permanent, master_user};
use crate::copied_rules;
use crate::declarations::{Declared, PASSWORD_BYTES_MAX};
use crate::front_end::FrontEnd;
use crate::global::{inherited_rules, unreachable_region};
use crate::limited;
use crate::operation;
use crate::pooler;
use crate::records::group_copies;
use crate::records::groups::Group;
use crate::records::store::is_conflict;
use crate::refusal::{Field, Reason};
use crate::volumes::lookup;

/// A change is given up when others have come first so many times.
pub(crate) const CONFLICTS_MAX: usize = 16;
const DAY_SECONDS: u64 = 24 * 3600;

/// It has no `Debug`, as it holds a password.
#[derive(Clone)]
pub struct Credentials {
    pub user: String,
    pub password: String,
}

#[derive(Clone, Debug, Default)]
pub enum ParameterChange {
    #[default]
    Keep,
    /// Others stay.
    Edit { set: Parameters, unset: Vec<String> },
    /// These are all.
    Replace(Parameters),
    /// Its values were checked when it got them.
    Group(Group),
}

/// What a cluster is to be. What is `None` or empty stays as it is, or gets its default.
#[derive(Clone, Default)]
pub struct Request {
    pub master: Option<Credentials>,
    pub parameters: ParameterChange,
    /// Whether a copy has only its own parameters, and none of those that came with its data.
    pub discards_inherited: bool,
    pub auto_pause_seconds: Option<Option<u64>>,
    pub forwards_locally: Option<bool>,
    pub forwards_globally: Option<bool>,
    pub backup_retention: Option<Retention>,
    pub pooler: Option<pooler::Change>,
    /// Replaces the last one.
    pub declared: Option<Declared>,
    pub options: ClusterEdits,
    pub new_instances: Vec<InstanceDefinition>,
    /// Of a cluster that exists: changes of its instances, and its stop or start.
    pub changes: Vec<ClusterUpdate>,
    /// It begins when the rest is stored.
    pub operation: Option<operation::Checked>,
}

/// What only a new cluster is given.
#[derive(Clone, Debug, Default)]
pub struct NewCluster {
    pub name: String,
    pub engine: EngineVersion,
    pub port: Option<u16>,
    /// To create for the master user.
    pub database: Option<String>,
    /// Whether it gets the volume of its name, which the request's operation may have to make first.
    pub has_volume: bool,
    pub is_secondary: bool,
}

impl Request {
    pub fn create(
        &self,
        front: &FrontEnd,
        new: &NewCluster,
        progress: &dyn Progress,
    ) -> anyhow::Result<ObservedCluster> {
        check_new(front, new, self.master.as_ref())?;
        let blank = ClusterRecord {
            engine: new.engine.clone(),
            database: new.database.clone(),
            ..ClusterRecord::default()
        };
        self.check(front, &blank, progress)?;
        self.check_declared(&blank)?;
        let mut edits = self.edits(front, &new.name, &blank)?;
        if new.has_volume && self.declared.is_none() && new.engine.profile().has_declarations {
            let rules = inherited_rules(&front.control, &new.name, progress)?;
            edits.declaration = rules.map(Some);
        }
        self.inherit_from_source(front, new, &mut edits, progress)?;
        Ok(front.control.define_cluster(&ClusterDefinition {
            name: new.name.clone(),
            engine: new.engine.clone(),
            existing_volume: new.has_volume,
            port: new.port,
            parameters: self.parameters_of(&blank),
            master: self.master(front, &blank.engine)?,
            database: new.database.clone(),
            auto_pause_seconds: self.auto_pause_seconds.flatten(),
            write_forwarding: self.write_forwarding(&blank),
            secondary: new.is_secondary,
            options: edits.into(),
            instances: self.new_instances.clone(),
        })?)
    }

    /// Gives a copy its source's master user and database, and its authentication rules unless it brings some
    /// (`copy-keeps-rules`). On Kubernetes, the resource alone decides.
    fn inherit_from_source(
        &self,
        front: &FrontEnd,
        new: &NewCluster,
        edits: &mut ClusterEdits,
        progress: &dyn Progress,
    ) -> anyhow::Result<()> {
        if !new.has_volume || front.is_operator {
            return Ok(());
        }
        let operation = self.operation.as_ref().map(operation::Checked::operation);
        let registry::blueprint::Inherited { rules, master_user, database } =
            copied_rules::for_new_cluster(front, &new.name, operation)?;
        // The RDS API brings the names itself, from the time of the snapshot.
        if master_user.is_some() && edits.inherited_master.is_none() {
            *edits =
                std::mem::take(edits).inherited_master(master_user).inherited_database(database);
        }
        let given = edits.declaration.clone().flatten();
        let has_rules = given.as_ref().is_some_and(|given| !given.hba.is_empty());
        if !has_rules && !rules.is_empty() {
            progress.say(&format!("cluster {} gets its source's authentication rules", new.name));
            edits.declaration = Some(Some(copied_rules::with_rules(given, rules)));
        }
        Ok(())
    }

    /// Asks for what differs, unless the cluster has changed since it was read.
    pub fn modify(
        &self,
        front: &FrontEnd,
        status: &ObservedCluster,
        progress: &dyn Progress,
    ) -> anyhow::Result<ObservedCluster> {
        let cluster = &status.cluster;
        if self.master.is_some() {
            check_regions_answer(&front.control, cluster)?;
        }
        let mut changes = self.differences(cluster);
        changes.extend(self.master(front, &cluster.engine)?.map(ClusterUpdate::Master));
        self.check_declared(cluster)?;
        let edits = self.edits(front, &cluster.name, cluster)?;
        if changes.is_empty() && !cluster.options.is_changed_by(&edits) {
            return Ok(status.clone());
        }
        front.check_may_change(cluster)?;
        self.check(front, cluster, progress)?;
        // First, where the control plane looks for the operator's mark (`control` C120).
        changes.insert(0, ClusterUpdate::Options(edits));
        Ok(front.control.update_cluster_at(&cluster.name, Some(cluster.version), changes)?)
    }

    /// The same for the cluster as it is by then. Also returns it as it was just before.
    pub fn modify_latest(
        &self,
        front: &FrontEnd,
        name: &str,
        progress: &dyn Progress,
    ) -> anyhow::Result<(ObservedCluster, ClusterRecord)> {
        operation::warn_if_unfinished(&front.control, name, progress);
        for _ in 0..CONFLICTS_MAX {
            let before = front.control.observe_cluster(name)?;
            match self.modify(front, &before, progress) {
                Err(error) if error.downcast_ref().is_some_and(is_conflict) => {}
                outcome => return Ok((outcome?, before.cluster)),
            }
        }
        anyhow::bail!("cluster {name} keeps changing; try again")
    }

    /// Refuses what this cluster could not run with, as far as the control plane does not. Only what changes is checked.
    pub fn check(
        &self,
        front: &FrontEnd,
        cluster: &ClusterRecord,
        progress: &dyn Progress,
    ) -> anyhow::Result<()> {
        let next = self.parameters_of(cluster);
        let are_changed = next != cluster.parameters;
        self.check_limited(cluster, &next)?;
        if let ParameterChange::Edit { set: given, .. } | ParameterChange::Replace(given) =
            &self.parameters
            && are_changed
        {
            front.check_parameters(&cluster.engine, given, progress)?;
        }
        let incompatible = Field::Parameters.blame(Reason::Incompatible);
        check_permanent(cluster, &next).map_err(&incompatible)?;
        if are_changed || !self.new_instances.is_empty() {
            let is_removed =
                |name: &String| self.changes.contains(&ClusterUpdate::RemoveInstance(name.clone()));
            let staying = cluster.instances.iter().filter(|instance| {
                instance.transition != Some(DbState::Deleting) && !is_removed(&instance.name)
            });
            let own = staying.map(|instance| &instance.parameters);
            let own: Vec<_> =
                own.chain(self.new_instances.iter().map(|spec| &spec.parameters)).collect();
            for given in own.iter().copied().chain([&next]) {
                check_instances(&cluster.engine, given, own.len()).map_err(&incompatible)?;
            }
        }
        if are_changed {
            check_other_regions(&front.control, cluster, &next).map_err(&incompatible)?;
        }
        self.check_pooler(&front.control, cluster)?;
        match self.backup_retention {
            Some(wanted) if wanted.seconds() != cluster.options.backup_retention => {
                check_retention(front, wanted)
            }
            _ => Ok(()),
        }
    }

    /// Covers the values of a parameter group and of instances too, which are otherwise checked where they come from.
    fn check_limited(&self, cluster: &ClusterRecord, next: &Parameters) -> anyhow::Result<()> {
        let (engine, none) = (&cluster.engine, Parameters::new());
        limited::check_changes(engine, &cluster.parameters, next)?;
        for instance in &self.new_instances {
            limited::check_changes(engine, &none, &instance.parameters)?;
        }
        for change in &self.changes {
            let (present, wanted) = match change {
                ClusterUpdate::Parameters(wanted) => (&cluster.parameters, wanted),
                ClusterUpdate::ModifyInstance { name, parameters: Some(wanted), .. } => {
                    (cluster.instance(name).map_or(&none, |known| &known.parameters), wanted)
                }
                ClusterUpdate::AddInstance(spec) | ClusterUpdate::PlaceInstance { spec, .. } => {
                    (&none, &spec.parameters)
                }
                _ => continue,
            };
            limited::check_changes(engine, present, wanted)?;
        }
        // The C library reads a locale with a slash in its name from that path.
        if self.options.locale.iter().flatten().any(|locale| locale.contains('/')) {
            limited::forbid(Field::Database, "give a path as the locale")?;
        }
        Ok(())
    }

    fn check_pooler(&self, control: &Client, cluster: &ClusterRecord) -> anyhow::Result<()> {
        let present = Pooler::of(cluster);
        let wanted = match &self.pooler {
            Some(change) => change.resolve(control, cluster)?,
            None => present.clone(),
        };
        let Some(wanted) = wanted else { return Ok(()) };
        let forwarding = self.write_forwarding(cluster);
        let begins_forwarding = forwarding.local && !cluster.write_forwarding.local
            || forwarding.global && !cluster.write_forwarding.global;
        if wanted.replicas_only && (begins_forwarding || present.is_none()) {
            pooler::check_read_only(forwarding)?;
        }
        // A host that lacks PgBouncer must not keep the other hosts' pools from becoming read-only.
        if present.as_ref() == Some(&wanted) || self.pooler == Some(pooler::Change::FollowProxy) {
            return Ok(());
        }
        pooler::check(control, &cluster.engine, &wanted)
    }

    fn check_declared(&self, cluster: &ClusterRecord) -> anyhow::Result<()> {
        let master = self.master.as_ref().map(|master| master.user.as_str());
        if let Some(declared) = &self.declared {
            declared.check(cluster, master)?;
            return limited::check_declared(declared, cluster);
        }
        let Some(master) = master else { return Ok(()) };
        let roles = cluster.options.declaration.clone().unwrap_or_default().roles;
        Field::User.require(
            roles.iter().all(|role| role.name != master),
            Reason::Incompatible,
            || format!("{master} is a declared role; remove it from the declaration first"),
        )
    }

    /// But for the options and the master user.
    fn differences(&self, cluster: &ClusterRecord) -> Vec<ClusterUpdate> {
        let mut changes = Vec::new();
        let parameters = self.parameters_of(cluster);
        if parameters != cluster.parameters {
            changes.push(ClusterUpdate::Parameters(parameters));
        }
        let auto_pause =
            self.auto_pause_seconds.filter(|wanted| *wanted != cluster.auto_pause_seconds);
        changes.extend(auto_pause.map(ClusterUpdate::AutoPause));
        let forwarding = self.write_forwarding(cluster);
        if forwarding != cluster.write_forwarding {
            changes.push(ClusterUpdate::WriteForwarding(forwarding));
        }
        changes.extend(self.changes.iter().cloned());
        changes.extend(self.new_instances.iter().cloned().map(ClusterUpdate::AddInstance));
        changes
    }

    fn parameters_of(&self, cluster: &ClusterRecord) -> Parameters {
        let mut all = match &self.parameters {
            ParameterChange::Keep => cluster.parameters.clone(),
            ParameterChange::Edit { set, unset } => {
                let mut all = cluster.parameters.clone();
                all.retain(|name, _| !unset.iter().any(|unset| unset.eq_ignore_ascii_case(name)));
                all.extend(set.clone());
                all
            }
            ParameterChange::Replace(all) => all.clone(),
            ParameterChange::Group(group) => group_copies::parameters_with(cluster, group),
        };
        if self.discards_inherited && cluster.engine.profile().copies_inherit_parameters {
            all.insert(DISCARD_INHERITED.to_owned(), "*".to_owned());
        }
        all
    }

    fn write_forwarding(&self, cluster: &ClusterRecord) -> WriteForwarding {
        WriteForwarding {
            local: self.forwards_locally.unwrap_or(cluster.write_forwarding.local),
            global: self.forwards_globally.unwrap_or(cluster.write_forwarding.global),
        }
    }

    fn edits(
        &self,
        front: &FrontEnd,
        name: &str,
        cluster: &ClusterRecord,
    ) -> anyhow::Result<ClusterEdits> {
        let mut edits = self.options.clone();
        if let Some(wanted) = self.backup_retention {
            edits = edits.backup_retention(wanted.seconds());
        }
        if let Some(change) = &self.pooler {
            edits = edits.pooler(change.resolve(&front.control, cluster)?);
        }
        if let ParameterChange::Group(group) = &self.parameters {
            edits = edits.and(group_copies::cluster_edits(group));
        }
        if let Some(operation) = &self.operation {
            edits = edits.and(operation.edits());
        }
        if let Some(declared) = &self.declared {
            edits = edits.declaration(Some(declared.stored(&front.control, name)?));
        }
        Ok(edits)
    }

    fn master(
        &self,
        front: &FrontEnd,
        engine: &EngineVersion,
    ) -> anyhow::Result<Option<MasterUser>> {
        let Some(credentials) = &self.master else { return Ok(None) };
        credentials.check(front)?;
        let Credentials { user, password } = credentials;
        let master = match &front.overrides {
            Some(overrides) => overrides.master_user(engine, user, password),
            None => master_user(engine, user, password),
        };
        master.map(Some).map_err(Field::User.blame(Reason::Invalid))
    }
}

impl Credentials {
    /// Refuses a password that no server, or this front end, would take.
    pub fn check(&self, front: &FrontEnd) -> anyhow::Result<()> {
        let is_usable = (1..=PASSWORD_BYTES_MAX).contains(&self.password.len())
            && !self.password.contains('\0');
        Field::Password.require(is_usable, Reason::Invalid, || {
            format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes and no NUL")
        })?;
        let allowed = &front.limits.password_characters;
        Field::Password.require(
            allowed.contains(&self.password.chars().count()),
            Reason::Invalid,
            || format!("a password must have {} to {} characters", allowed.start(), allowed.end()),
        )
    }
}

fn check_new(
    front: &FrontEnd,
    new: &NewCluster,
    master: Option<&Credentials>,
) -> anyhow::Result<()> {
    front.check_new_name(&new.name, new.has_volume)?;
    if !new.has_volume || lookup(&front.control, &new.name)?.is_none() {
        operation::check_not_reserved(&front.control, &new.name)?;
    }
    let port_min = front.limits.port_min;
    Field::Port.require(new.port.is_none_or(|port| port >= port_min), Reason::Invalid, || {
        format!("the port must be {port_min} or higher")
    })?;
    // Further endpoints and instances take the ports that follow, and none may keep etcd or a service from restarting.
    if new.port.is_some_and(|port| !(3000..7000).contains(&port) && port < 10_000) {
        limited::forbid(
            Field::Port,
            "choose a port near those of the hosts' own services; use 3000 to 6999, or 10000 and above",
        )?;
    }
    let is_aws_name = |name: &str| {
        name.len() <= 63
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    for (field, name) in
        [(Field::User, master.map(|master| &master.user)), (Field::Database, new.database.as_ref())]
    {
        let is_valid = !front.limits.needs_aws_names || name.is_none_or(|name| is_aws_name(name));
        field.require(is_valid, Reason::Invalid, || {
            "a name is a letter and then up to 62 letters, digits or underscores".to_owned()
        })?;
    }
    Ok(())
}

fn check_retention(front: &FrontEnd, wanted: Retention) -> anyhow::Result<()> {
    let Some(seconds) = wanted.seconds() else { return Ok(()) };
    let installation = wanted.check(&front.control)?;
    let Some(days_max) = front.limits.retention_days_max else { return Ok(()) };
    let most = days_max.max(installation / DAY_SECONDS);
    Field::Retention.require(seconds <= most * DAY_SECONDS, Reason::Invalid, || {
        format!("a retention can be at most {most} days")
    })
}

/// Refuses a new password that a secondary region would not get now.
fn check_regions_answer(control: &Client, cluster: &ClusterRecord) -> anyhow::Result<()> {
    let Some(volume) = cluster.volume.filter(|_| !cluster.secondary) else { return Ok(()) };
    let Some(view) = control.global_of(volume, None)? else { return Ok(()) };
    let database = GlobalDatabase::new(vec![control.clone()], &view.config.id);
    let Some(away) = unreachable_region(&database, &view) else { return Ok(()) };
    let message = format!(
        "region {away} is unreachable and would keep the old password, so nothing was changed; bring it \
         back, or set the password in SQL, which reaches {away} when it returns"
    );
    Err(Field::Password.refuse(Reason::State, message))
}
