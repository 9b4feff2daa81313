//! From a resource to its cluster's record: creates, adopts, changes, releases or deletes it (rules K3, K7).

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::backups::Retention;
use admin::clusters::installed_engines;
use admin::operation::{self, Delete, Operation, Record, Records, Worker};
use admin::pooler;
use admin::records::deployments;
use admin::refusal::{Field, Refusal};
use admin::request::{NewCluster, ParameterChange, Request};
use admin::{FrontEnd, Limits, Log};
use anyhow::{Result, bail, ensure};
use registry::kubernetes::{self, Home};
use registry::{
    ClusterEdits, ClusterRecord, DISCARD_INHERITED, DbState, EngineVersion, ObservedCluster,
};
use serde_json::json;

use super::changes::{self, Wanted};
use super::declared::RoleSecrets;
use super::existing_backup::LastChoice;
use super::import::{self, Import};
use super::login::{Login, UsersSecret};
use super::origin::{self, Origin};
use super::pods::Template;
use super::source::{self, LastRefusal};
use super::spec::{self, FROM_BACKUP, Source, Spec};
use super::status::STORAGE_FIRST;
use super::upgrade::{self, Upgrader};
use super::{memory, schedules};
use crate::api::{Condition, Kind, Object, ObjectExt as _, invalid, refusal, waiting};
use crate::certificates::{TRUSTED, check_pair};
use crate::context::Context;
use crate::objects::{Objects, Scope};
use crate::{names, snapshot};

/// On a resource: cancels its cluster's operation. The operator removes it.
const CANCEL: &str = "sixfold.io/cancel-operation";
/// A check of parameters can also fail for lack of memory or disk space.
const RECHECK_AFTER: Duration = Duration::from_secs(60);

pub struct Resource<'a> {
    pub object: &'a Arc<Object>,
    pub spec: &'a Spec,
    pub scope: &'a Scope<'a>,
}

impl Resource<'_> {
    fn home(&self) -> Home {
        Home::of_resource(self.object.namespace_name(), self.object.name())
    }

    fn path(&self) -> String {
        format!("{}/{}", self.object.namespace_name(), self.object.name())
    }
}

pub struct Owner {
    context: Arc<Context>,
    name: String,
    front: FrontEnd,
    worker: Worker,
    /// Of this name, as of the start of the pass.
    operations: Vec<Record>,
    refused_source: LastRefusal,
    refused_upgrade: upgrade::LastRefusal,
    chosen_source: LastChoice,
    role_passwords: RoleSecrets,
    password: UsersSecret,
    import_uri: UsersSecret,
    server_certificate: UsersSecret,
    /// The last spec whose pods the API server would take.
    admitted: Option<Spec>,
    tried: Option<Trial>,
}

/// The last check of a spec, which is remembered because it runs the server's program.
struct Trial {
    given: (EngineVersion, Spec),
    outcome: Result<(), Condition>,
    at: Instant,
}

impl Owner {
    pub fn new(context: Arc<Context>, name: &str) -> Owner {
        // Only one operator leads at a time, so its successor takes its claims at once.
        let mut front = FrontEnd::server(&context.control, "the operator", Limits::KUBERNETES);
        front.is_operator = true;
        Owner {
            context,
            name: name.to_owned(),
            worker: Worker::new(front.clone()),
            front,
            operations: Vec::new(),
            refused_source: LastRefusal::default(),
            refused_upgrade: upgrade::LastRefusal::default(),
            chosen_source: LastChoice::default(),
            role_passwords: RoleSecrets::default(),
            password: UsersSecret::default(),
            import_uri: UsersSecret::default(),
            server_certificate: UsersSecret::default(),
            tried: None,
            admitted: None,
        }
    }

    /// Reads the operations of this name, whichever front end has begun them, and carries on those that nothing runs.
    pub fn run_operations(&mut self, status: Option<&ObservedCluster>) -> Result<()> {
        let clusters = status.map(std::slice::from_ref).unwrap_or_default();
        self.operations = Records::read(&self.context.control)?.among(clusters);
        self.operations.retain(|record| record.name == self.name);
        Ok(self.worker.turn(&self.operations)?)
    }

    /// What the resource shows while its cluster has an operation.
    pub fn operation_condition(&self) -> Option<Condition> {
        let summary =
            self.operations.iter().find(|record| record.cluster_id().is_some())?.summary();
        Some(waiting("Operation", format!("{}: {summary}", summary.noun)))
    }

    fn cancel_on_request(&self, resource: &Object) -> Result<()> {
        if resource.annotation(CANCEL).is_none() {
            return Ok(());
        }
        let api = &self.context.api;
        match operation::request_cancellation(&self.context.control, &self.name) {
            Ok(found) => {
                let message = format!("cancelling the {}", found.summary().noun);
                api.event(Kind::Cluster, resource, "Normal", "Cancelling", &message);
            }
            Err(error) if error.is::<Refusal>() => {
                api.event(Kind::Cluster, resource, "Warning", "CancelRefused", &error.to_string());
            }
            Err(error) => return Err(error),
        }
        api.update(
            Kind::Cluster,
            resource,
            json!({ "metadata": { "annotations": { CANCEL: null } } }),
        )
    }

    /// Updates `status` with each change. Returns what is left of an accepted spec: a role's Secret, or a major upgrade.
    pub fn sync(
        &mut self,
        objects: &Objects<'_>,
        resource: &Resource<'_>,
        status: &mut Option<ObservedCluster>,
    ) -> Result<Option<Condition>> {
        resource.spec.deletion_policy.enforce(&self.context.api, Kind::Cluster, resource.object)?;
        self.cancel_on_request(resource.object)?;
        let status = match status {
            Some(status) => status,
            None => status.insert(self.create(objects, resource)?),
        };
        self.chosen_source = LastChoice::default();
        let cluster = &status.cluster;
        let is_adopted = !owns(resource.object, cluster);
        if let Err(refusal) = check_usable(resource, status) {
            if is_adopted {
                self.let_go(objects, None, Some(status))?;
            }
            return Err(refusal);
        }
        let (mut request, instances) = self.translate(resource, &cluster.engine)?;
        let login = self.login(resource, &cluster.engine, Some(cluster))?;
        let mut stamp = login.publish(resource.scope, &resource.home(), &cluster.engine)?;
        // A rewind brings another volume, with the password of its time.
        stamp.extend(cluster.volume.map(|volume| format!(" {volume}")));
        if cluster.options.login.as_deref() != Some(&stamp) {
            request.master = Some(login.credentials());
        }
        request.options.login = Some(Some(stamp));
        // The resource alone decides, not the parameters that came with a copy's data.
        request.discards_inherited = cluster.options.origin.is_some();
        if let (ParameterChange::Replace(all), Some(list)) =
            (&mut request.parameters, cluster.parameters.get(DISCARD_INHERITED))
        {
            all.entry(DISCARD_INHERITED.to_owned()).or_insert_with(|| list.clone());
        }
        let (declared, missing_secret) =
            self.role_passwords.translate(resource.scope, resource.spec, cluster)?;
        request.declared = declared;
        (request.changes, request.new_instances) = instances.changes(status);
        *status = request.modify(&self.front, status, &Log).map_err(in_spec_terms)?;
        if is_adopted {
            let message = format!("using the data that was kept as cluster {}", self.name);
            self.context.api.event(Kind::Cluster, resource.object, "Normal", "Adopted", &message);
        }
        Upgrader { front: &self.front, resource: resource.object, spec: resource.spec, status }
            .advance(&mut self.refused_upgrade)
            .map(|upgrade| missing_secret.or(upgrade))
    }

    /// For a resource that is gone or going; `deleter` if its data is to go too. Returns whether all is done.
    pub fn let_go(
        &mut self,
        objects: &Objects<'_>,
        deleter: Option<&Object>,
        status: Option<&mut ObservedCluster>,
    ) -> Result<bool> {
        let control = &self.context.control;
        let Some(status) = status else {
            if source::cancel_unless(control, &self.operations, None)?
                || Import::new(&self.context, objects, &self.name).cancel()?
            {
                return Ok(false);
            }
            let uid = deleter.and_then(|resource| resource.metadata.uid.as_deref());
            return origin::abandon(control, &self.name, uid).map(|()| true);
        };
        let cluster = &status.cluster;
        if cluster.options.owner.is_none() {
            return Ok(true);
        }
        if matches!(Operation::of(cluster), Some(Operation::Delete(_))) {
            return Ok(false);
        }
        if status.state != DbState::Deleting
            && deleter.is_some_and(|resource| owns(resource, cluster))
        {
            for deployment in
                deployments::stored(control)?.iter().filter(|known| known.blue_id == cluster.id)
            {
                deployments::remove(control, deployment.id)?;
            }
            let changed =
                operation::submit(&self.front, &self.name, Some(cluster), Delete::default(), &Log);
            if let Some(changed) = changed.map_err(in_spec_terms)? {
                *status = changed;
            }
            return Ok(false);
        }
        let changes = changes::release(status);
        if !changes.is_empty() {
            *status = control.update_cluster_at(&self.name, Some(cluster.version), changes)?;
        }
        Ok(false)
    }

    /// A record without instances, once a source has yielded the volume.
    fn create(
        &mut self,
        objects: &Objects<'_>,
        resource: &Resource<'_>,
    ) -> Result<ObservedCluster> {
        let (control, spec) = (self.context.control.clone(), resource.spec);
        let volume = control.volume_named(&self.name)?;
        let engine = match &volume {
            Some(volume) => {
                source::forget_failed(&control, &self.operations)?;
                control.volume_with_engine(volume.id)?.engine
            }
            None => {
                let source = self.chosen_source.source(&self.context, resource.object, spec)?;
                let advice = "the installation no longer has this cluster's data; set spec.source.existingBackup to Restore, or delete the resource and apply it again to start empty";
                ensure!(
                    resource.object.data["status"]["volume"].is_null()
                        || matches!(source, Some(Source::Backup { .. })),
                    refusal("DataMissing", advice)
                );
                self.fill(objects, resource, source.as_ref())?;
                let engine = spec.choose_engine(&installed_engines(&control)?)?;
                // Instances still get the earlier image, to which the user may not have added MySQL.
                ensure!(
                    !engine.profile().needs_version
                        || self.context.image() == self.context.config.image,
                    waiting("Progressing", STORAGE_FIRST)
                );
                engine
            }
        };
        let origin = origin::read(&control, &self.name)?.map(|origin| origin.source);
        check_source(spec, origin.as_deref())?;
        let (mut request, _) = self.translate(resource, &engine)?;
        let original = spec.source.as_ref().and_then(Source::cluster);
        let original = original
            .map(|name| find(&self.context, &names::record(resource.scope.namespace, name)))
            .transpose()?
            .flatten();
        let mut login =
            self.login(resource, &engine, original.as_ref().map(|status| &status.cluster))?;
        if !matches!(spec.source, Some(Source::Import { .. })) && original.is_none() {
            login.database.get_or_insert_with(|| "app".to_owned());
        }
        let stamp = login.publish(resource.scope, &resource.home(), &engine)?;
        request.master = Some(login.credentials());
        request.discards_inherited = origin.is_some();
        request.options = request.options.login(Some(stamp)).origin(origin.clone());
        let new = NewCluster {
            name: self.name.clone(),
            port: Some(engine.default_port()),
            engine,
            database: login.database,
            has_volume: volume.is_some(),
            is_secondary: false,
        };
        let status = request.create(&self.front, &new, &Log).map_err(in_spec_terms)?;
        if let Some(origin) = origin {
            self.context.api.event(
                Kind::Cluster,
                resource.object,
                "Normal",
                "Copied",
                &format!("the data is {origin}"),
            );
        }
        origin::write(&control, &self.name, None).map(|()| status)
    }

    /// Succeeds only if the cluster is to start empty. Otherwise the error says how far its source is.
    fn fill(
        &mut self,
        objects: &Objects<'_>,
        resource: &Resource<'_>,
        source: Option<&Source>,
    ) -> Result<()> {
        let is_cancelling = source::cancel_unless(&self.context.control, &self.operations, source)?;
        let import = Import::new(&self.context, objects, &self.name);
        if is_cancelling || !matches!(source, Some(Source::Import { .. })) && import.cancel()? {
            bail!(waiting("Copying", "cancelling the earlier source"));
        }
        let record = |origin| origin::write(&self.context.control, &self.name, origin);
        match source {
            Some(source @ Source::Import { uri_secret, cutover, ignore, logical }) => {
                let progress = self
                    .import_uri
                    .read(resource.scope, &uri_secret.name, &uri_secret.key)
                    .and_then(|uri| {
                        import::check(&self.context, resource.scope.namespace, &uri)?;
                        let record = self.operations.iter().find(|record| record.is_import());
                        let options = import::options(ignore, *logical, resource.spec.version()?);
                        import.advance(uri, *cutover, options, record.map(Record::summary))
                    });
                let progress = progress.or_else(anyhow::Error::downcast::<Condition>)?;
                let may_finish = !progress.is_warning || import.is_running();
                record(may_finish.then(|| Origin::new(source, resource.object)))?;
                bail!(progress)
            }
            Some(source) => bail!(source::advance(
                (&self.context, &self.front),
                (resource.object, source),
                &self.operations,
                &mut self.refused_source
            )),
            None => record(None),
        }
    }

    /// `like` has the names that the spec leaves out.
    fn login(
        &mut self,
        resource: &Resource<'_>,
        engine: &EngineVersion,
        like: Option<&ClusterRecord>,
    ) -> Result<Login> {
        let spec = resource.spec;
        let user = spec
            .user
            .as_deref()
            .or(like.and_then(ClusterRecord::master_name))
            .unwrap_or(engine.profile().superuser);
        let database = spec.database.clone().or_else(|| like?.database.clone());
        let ca = self.server_ca(resource)?;
        let login = Login::new(
            resource.scope,
            &resource.home(),
            spec,
            (user.to_owned(), database),
            ca,
            &mut self.password,
        )?;
        // Before it is published.
        login.credentials().check(&self.front).map_err(in_spec_terms)?;
        Ok(login)
    }

    /// The CA that clients verify the servers with. Refuses a user's Secret that pods could not start with.
    fn server_ca(&mut self, resource: &Resource<'_>) -> Result<Option<String>> {
        let scope = resource.scope;
        let Some(name) = &resource.spec.server_certificate_secret else {
            let own =
                scope.api.cached(Kind::Secret, scope.namespace, &resource.home().object("server"));
            return Ok(own.and_then(|secret| secret.secret(TRUSTED)));
        };
        let [certificate, key] =
            ["tls.crt", "tls.key"].map(|file| self.server_certificate.read(scope, name, file));
        check_pair(&certificate?, &key?).map_err(|why| invalid("serverCertificateSecret", why))?;
        self.server_certificate.find(scope, name, TRUSTED)
    }

    /// The request for all of the spec but its login and its instances, once it is known that it could be taken.
    fn translate(
        &mut self,
        resource: &Resource<'_>,
        engine: &EngineVersion,
    ) -> Result<(Request, Wanted)> {
        let spec = resource.spec;
        upgrade::target(&self.context.control, spec, engine)?;
        spec.cache_bytes()?;
        ensure!(
            spec.allow_from.is_none() || self.context.config.network_policies,
            invalid("allowFrom", "networkPolicies is off in the chart's values")
        );
        let size = spec.size()?;
        if self.admitted.as_ref() != Some(spec) {
            for pod in Template::new(&self.context).samples(spec) {
                resource.scope.check_pod(resource.object.name(), pod)?;
            }
            self.admitted = Some(spec.clone());
        }
        let retention = spec::seconds("backupRetention", spec.backup_retention.as_ref())?;
        let request = Request {
            parameters: ParameterChange::Replace(spec.parameters()?),
            auto_pause_seconds: Some(spec::seconds("autoPause", spec.auto_pause.as_ref())?),
            forwards_locally: Some(spec.write_forwarding),
            forwards_globally: Some(false),
            pooler: Some(spec.pooler.map_or(pooler::Change::Off, |given| pooler::Change::On {
                connections: Some(given.connections),
            })),
            backup_retention: Some(retention.map_or(Retention::Default, |seconds| {
                Retention::Own(Duration::from_secs(seconds))
            })),
            options: ClusterEdits::default()
                .owner(Some(resource.path()))
                .owner_uid(resource.object.metadata.uid.clone()),
            ..Request::default()
        };
        let instances = Wanted {
            instances: spec.instances,
            size,
            instance_parameters: spec.instance_parameters()?,
            is_stopped: spec.stopped,
        };
        let given = (engine.clone(), spec.clone());
        self.tried.take_if(|earlier| {
            earlier.given != given
                || earlier.outcome.is_err() && earlier.at.elapsed() > RECHECK_AFTER
        });
        if self.tried.is_none() {
            let checked = check(&self.front, engine, &request, &instances);
            let outcome = match checked
                .and_then(|()| Ok(memory::check(spec, engine).and(schedules::check(spec))?))
            {
                Err(error) => Err(error.downcast()?),
                Ok(()) => Ok(()),
            };
            self.tried = Some(Trial { given, outcome, at: Instant::now() });
        }
        self.tried.iter().try_for_each(|trial| trial.outcome.clone())?;
        Ok((request, instances))
    }
}

/// A cluster is created without instances, so this checks ahead what they will be asked for with.
fn check(
    front: &FrontEnd,
    engine: &EngineVersion,
    request: &Request,
    wanted: &Wanted,
) -> Result<()> {
    let blank = ClusterRecord { engine: engine.clone(), ..ClusterRecord::default() };
    let whole = Request {
        new_instances: wanted.new_instances(&blank, wanted.instances),
        ..request.clone()
    };
    whole.check(front, &blank, &Log).map_err(in_spec_terms)?;
    for (number, own) in &wanted.instance_parameters {
        let checked = front.check_parameters(engine, own, &Log);
        checked.map_err(|why| invalid(&format!("instanceParameters.{number}"), why))?;
    }
    Ok(())
}

/// Makes a refusal of `admin` a condition that names the spec's field.
fn in_spec_terms(error: anyhow::Error) -> anyhow::Error {
    let Some(Refusal { field, message, .. }) = error.downcast_ref() else { return error };
    let name = match field {
        Field::User => "user",
        Field::Password => "passwordSecret",
        Field::Database => "database",
        Field::Parameters => "parameters",
        Field::Retention => "backupRetention",
        Field::Version => "version",
        Field::Pooler => "pooler",
        Field::Roles => "roles",
        Field::Databases => "databases",
        Field::Rules => "hba",
        Field::Backup => return snapshot::backup_is_off().into(),
        Field::Name | Field::Volume | Field::Port | Field::Cluster => return error,
    };
    invalid(name, message).into()
}

pub fn owns(resource: &Object, cluster: &ClusterRecord) -> bool {
    cluster.options.owner.is_some() && cluster.options.owner_uid.clone() == resource.metadata.uid
}

pub fn find(context: &Context, name: &str) -> Result<Option<ObservedCluster>, registry::Error> {
    match context.control.observe_cluster(name) {
        Err(error) if error.code() == Some(registry::ProblemCode::NotFound) => Ok(None),
        found => found.map(Some),
    }
}

/// Refuses a record that is in use by others, or is not what the resource describes.
fn check_usable(
    resource: &Resource<'_>,
    ObservedCluster { cluster, state, .. }: &ObservedCluster,
) -> Result<()> {
    let (name, spec) = (&cluster.name, resource.spec);
    ensure!(
        *state != DbState::Deleting,
        waiting("Progressing", "an earlier cluster of this name is still being deleted")
    );
    ensure!(
        kubernetes::owner(cluster).is_some()
            || cluster.options.owner_uid.is_some()
                && cluster.instances.is_empty()
                && cluster.port == cluster.engine.default_port(),
        refusal(
            "OwnedElsewhere",
            format!(
                "cluster {name} is managed through the RDS API or the command line; run `sixfold cluster delete {name} --keep-volume` to hand it over"
            )
        )
    );
    check_source(spec, cluster.options.origin.as_deref())?;
    for (field, given, fixed) in [
        ("user", &spec.user, cluster.master_name()),
        ("database", &spec.database, cluster.database.as_deref()),
    ] {
        let advice = format!(
            "the cluster was created with {}; add others with SQL",
            fixed.unwrap_or("none")
        );
        ensure!(given.is_none() || given.as_deref() == fixed, invalid(field, advice));
    }
    Ok(())
}

fn check_source(spec: &Spec, origin: Option<&str>) -> Result<(), Condition> {
    if origin == Some(FROM_BACKUP)
        || spec.source.as_ref().is_none_or(|source| Some(&*source.origin()) == origin)
    {
        return Ok(());
    }
    let origin = origin.unwrap_or("another source");
    Err(invalid(
        "source",
        format!(
            "this name already has data, from {origin}; remove the source to use that data, or choose another name"
        ),
    ))
}
