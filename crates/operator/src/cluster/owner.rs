//! From a resource to its cluster's record: creates, adopts, changes, releases or deletes it (rules K3, K7).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::clusters::{Unchecked, check_parameters, installed_engines, master_name};
use anyhow::{Result, bail, ensure};
use registry::kubernetes::{self, Home, OWNER};
use registry::{
    BACKUP_RETENTION, ClusterChange, ClusterSpec, ClusterStatus, DISCARD_INHERITED, DbCluster,
    DbState, EngineVersion, Parameters, WriteForwarding,
};

use super::changes::{self, Wanted};
use super::import::{self, Import};
use super::login::{Login, UsersSecret};
use super::origin::{self, Origin};
use super::pods::Template;
use super::source::Copier;
use super::spec::{self, Source, Spec};
use crate::api::{Condition, Kind, Object, ObjectExt as _, invalid, refusal, waiting};
use crate::certificates::{TRUSTED, check_pair};
use crate::context::Context;
use crate::objects::{Objects, Scope};
use crate::{names, snapshot};

/// Annotations of the record: where its data came from, and which password it has been given.
const ORIGIN: &str = "sixfold.kubernetes.origin";
const LOGIN: &str = "sixfold.kubernetes.login";
/// The uid of its resource. A later one of the same name has to adopt it first.
const RESOURCE: &str = "sixfold.kubernetes.uid";
const RETENTION_SECONDS_MIN: u64 = 60;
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
    copier: Copier,
    password: UsersSecret,
    import_uri: UsersSecret,
    server_certificate: UsersSecret,
    /// The last spec whose pods the API server would take.
    admitted: Option<Spec>,
    tried: Option<Trial>,
}

/// The last check of parameters, which is remembered because it runs the server's program.
struct Trial {
    given: (EngineVersion, Parameters, BTreeMap<u32, Parameters>),
    outcome: Result<(), Condition>,
    at: Instant,
}

impl Owner {
    pub fn new(context: Arc<Context>, name: &str) -> Owner {
        let (copier, password, import_uri, server_certificate) = Default::default();
        Owner {
            context,
            name: name.to_owned(),
            copier,
            password,
            import_uri,
            server_certificate,
            tried: None,
            admitted: None,
        }
    }

    /// Updates `status` with each change.
    pub fn sync(
        &mut self,
        objects: &Objects<'_>,
        resource: &Resource<'_>,
        status: &mut Option<ClusterStatus>,
    ) -> Result<()> {
        resource.spec.deletion_policy.enforce(&self.context.api, Kind::Cluster, resource.object)?;
        let status = match status {
            Some(status) => status,
            None => status.insert(self.create(objects, resource)?),
        };
        let cluster = &status.cluster;
        let is_adopted = !owns(resource.object, cluster);
        if let Err(refusal) = check_usable(resource, status) {
            if is_adopted {
                self.let_go(objects, None, Some(status))?;
            }
            return Err(refusal);
        }
        let mut wanted = self.check(resource, &cluster.engine)?;
        let login = self.login(resource, &cluster.engine, Some(cluster))?;
        let mut stamp = login.publish(resource.scope, &resource.home(), &cluster.engine)?;
        // A rewind brings another volume, with the password of its time.
        stamp.extend(cluster.volume.map(|volume| format!(" {volume}")));
        let master = (cluster.annotations.get(LOGIN) != Some(&stamp))
            .then(|| login.master(&cluster.engine))
            .transpose()?;
        wanted.annotations.insert(LOGIN.to_owned(), Some(stamp));
        // The resource alone decides, not the parameters that came with a copy's data.
        if cluster.annotations.contains_key(ORIGIN)
            && cluster.engine.profile().copies_inherit_parameters
        {
            wanted.parameters.insert(DISCARD_INHERITED.to_owned(), "*".to_owned());
        }
        let mut changes = wanted.changes(status);
        changes.extend(master.map(ClusterChange::Master));

        self.request(status, changes)?;
        if is_adopted {
            let message = format!("using the data that was kept as cluster {}", self.name);
            self.context.api.event(Kind::Cluster, resource.object, "Normal", "Adopted", &message);
        }
        Ok(())
    }

    /// For a resource that is gone or going; `deleter` if its data is to go too. Returns whether all is done.
    pub fn let_go(
        &mut self,
        objects: &Objects<'_>,
        deleter: Option<&Object>,
        status: Option<&mut ClusterStatus>,
    ) -> Result<bool> {
        let is_copying = self.copier.cancel_unless(None);
        let Some(status) = status else {
            if is_copying || Import::new(&self.context, objects, &self.name).cancel()? {
                return Ok(false);
            }
            let uid = deleter.and_then(|resource| resource.metadata.uid.as_deref());
            return origin::abandon(&self.context.control, &self.name, uid).map(|()| true);
        };
        let Some(owner) = status.cluster.annotations.get(OWNER) else { return Ok(true) };
        let changes = if status.state != DbState::Deleting
            && deleter.is_some_and(|resource| owns(resource, &status.cluster))
        {
            vec![
                ClusterChange::Annotate([(OWNER.to_owned(), Some(owner.clone()))].into()),
                ClusterChange::Delete { keep_volume: false },
            ]
        } else {
            changes::release(status)
        };
        self.request(status, changes).map(|()| false)
    }

    fn request(&self, status: &mut ClusterStatus, changes: Vec<ClusterChange>) -> Result<()> {
        if !changes.is_empty() {
            *status = self.context.control.change_cluster_at(
                &self.name,
                Some(status.cluster.version),
                changes,
            )?;
        }
        Ok(())
    }

    /// A record without instances, once a source has yielded the volume.
    fn create(&mut self, objects: &Objects<'_>, resource: &Resource<'_>) -> Result<ClusterStatus> {
        let (control, spec) = (self.context.control.clone(), resource.spec);
        let is_cancelling = self.copier.cancel_unless(spec.source.as_ref());
        let volume = control.volume_named(&self.name)?;
        let engine = match &volume {
            Some(volume) => control.volume_with_engine(volume.id)?.engine,
            None => {
                let advice = "the installation no longer has this cluster's data; delete the resource, and apply it again with spec.source.restore or to start empty";
                ensure!(
                    resource.object.data["status"]["volume"].is_null(),
                    refusal("DataMissing", advice)
                );
                self.fill(objects, resource, is_cancelling)?;
                spec.choose_engine(&installed_engines(&control)?)?
            }
        };
        let origin = origin::read(&control, &self.name)?.map(|origin| origin.source);
        check_source(spec, origin.as_deref())?;
        let wanted = self.check(resource, &engine)?;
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
        let master = Some(login.master(&engine)?);
        let mut annotations = Parameters::from([(
            LOGIN.to_owned(),
            login.publish(resource.scope, &resource.home(), &engine)?,
        )]);
        annotations.extend(origin.map(|origin| (ORIGIN.to_owned(), origin)));
        annotations
            .extend(wanted.annotations.into_iter().filter_map(|(key, value)| Some((key, value?))));
        let status = control.create_cluster(&ClusterSpec {
            name: self.name.clone(),
            port: Some(engine.default_port()),
            engine,
            existing_volume: volume.is_some(),
            master,
            database: login.database,
            auto_pause_seconds: wanted.auto_pause_seconds,
            write_forwarding: wanted.write_forwarding,
            annotations,
            ..ClusterSpec::default()
        })?;
        origin::write(&control, &self.name, None).map(|()| status)
    }

    /// Succeeds only if the cluster is to start empty. Otherwise the error says how far its source is.
    fn fill(
        &mut self,
        objects: &Objects<'_>,
        resource: &Resource<'_>,
        is_cancelling: bool,
    ) -> Result<()> {
        let (source, import) =
            (&resource.spec.source, Import::new(&self.context, objects, &self.name));
        if is_cancelling || !matches!(source, Some(Source::Import { .. })) && import.cancel()? {
            bail!(waiting("Copying", "cancelling the earlier source"));
        }
        let record = |origin| origin::write(&self.context.control, &self.name, origin);
        match source {
            Some(source @ Source::Import { uri_secret, cutover, ignore }) => {
                let progress = self
                    .import_uri
                    .read(resource.scope, &uri_secret.name, &uri_secret.key)
                    .and_then(|uri| {
                        import::check(&self.context, resource.scope.namespace, &uri)?;
                        import.advance(uri, *cutover, ignore)
                    });
                let progress = progress.or_else(anyhow::Error::downcast::<Condition>)?;
                let may_finish = !progress.is_warning || import.is_running();
                record(may_finish.then(|| Origin::new(source, resource.object)))?;
                bail!(progress)
            }
            Some(source) => bail!(self.copier.advance(&self.context, resource.object, source)?),
            None => record(None),
        }
    }

    /// `like` has the names that the spec leaves out.
    fn login(
        &mut self,
        resource: &Resource<'_>,
        engine: &EngineVersion,
        like: Option<&DbCluster>,
    ) -> Result<Login> {
        let spec = resource.spec;
        let user = spec
            .user
            .as_deref()
            .or(like.and_then(master_name))
            .unwrap_or(engine.profile().superuser);
        let database = spec.database.clone().or_else(|| like?.database.clone());
        let ca = self.server_ca(resource)?;
        Login::new(
            resource.scope,
            &resource.home(),
            spec,
            (user.to_owned(), database),
            ca,
            &mut self.password,
        )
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

    fn check(&mut self, resource: &Resource<'_>, engine: &EngineVersion) -> Result<Wanted> {
        let spec = resource.spec;
        let advice = format!(
            "the data belongs to {engine}, and only `sixfold volume upgrade {}` changes its version",
            self.name
        );
        ensure!(spec.accepts(engine), invalid("engine or spec.version", advice));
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
        let given = (engine.clone(), spec.parameters()?, spec.instance_parameters()?);
        self.tried.take_if(|earlier| {
            earlier.given != given
                || earlier.outcome.is_err() && earlier.at.elapsed() > RECHECK_AFTER
        });
        let check = |field: &str, parameters: &Parameters| {
            check_parameters(engine, parameters, Unchecked::Refuse)
                .and_then(|()| admin::engines::of(engine).check_libraries(engine, parameters))
                .map_err(|why| invalid(field, why))
        };
        let try_out = || Trial {
            given: given.clone(),
            outcome: check("parameters", &given.1).and_then(|()| {
                let mut all = given.2.iter();
                all.try_for_each(|(number, own)| {
                    check(&format!("instanceParameters.{number}"), own)
                })
            }),
            at: Instant::now(),
        };
        self.tried.get_or_insert_with(try_out).outcome.clone()?;
        let retention = spec::seconds("backupRetention", spec.backup_retention.as_ref())?;
        if let Some(seconds) = retention {
            ensure!(
                seconds >= RETENTION_SECONDS_MIN,
                invalid("backupRetention", "must be at least a minute; give a unit, such as 7d")
            );
            snapshot::location(&self.context)?;
        }
        Ok(Wanted {
            instances: spec.instances,
            size,
            parameters: given.1,
            instance_parameters: given.2,
            auto_pause_seconds: spec::seconds("autoPause", spec.auto_pause.as_ref())?,
            write_forwarding: WriteForwarding { local: spec.write_forwarding, global: false },
            is_stopped: spec.stopped,
            annotations: [
                (OWNER.to_owned(), Some(resource.path())),
                (RESOURCE.to_owned(), resource.object.metadata.uid.clone()),
                (BACKUP_RETENTION.to_owned(), retention.map(|seconds| seconds.to_string())),
            ]
            .into(),
        })
    }
}

pub fn owns(resource: &Object, cluster: &DbCluster) -> bool {
    cluster.annotations.contains_key(OWNER)
        && cluster.annotations.get(RESOURCE) == resource.metadata.uid.as_ref()
}

pub fn find(context: &Context, name: &str) -> Result<Option<ClusterStatus>, registry::Error> {
    match context.control.cluster(name) {
        Err(error) if error.code() == Some(registry::ProblemCode::NotFound) => Ok(None),
        found => found.map(Some),
    }
}

/// Refuses a record that is in use by others, or is not what the resource describes.
fn check_usable(
    resource: &Resource<'_>,
    ClusterStatus { cluster, state, .. }: &ClusterStatus,
) -> Result<()> {
    let (name, spec) = (&cluster.name, resource.spec);
    ensure!(
        *state != DbState::Deleting,
        waiting("Progressing", "an earlier cluster of this name is still being deleted")
    );
    ensure!(
        kubernetes::owner(cluster).is_some()
            || cluster.annotations.contains_key(RESOURCE)
                && cluster.instances.is_empty()
                && cluster.port == cluster.engine.default_port(),
        refusal(
            "OwnedElsewhere",
            format!(
                "cluster {name} is managed through the RDS API or the command line; run `sixfold cluster delete {name} --keep-volume` to hand it over"
            )
        )
    );
    check_source(spec, cluster.annotations.get(ORIGIN).map(String::as_str))?;
    for (field, given, fixed) in [
        ("user", &spec.user, master_name(cluster)),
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
    if spec.source.as_ref().is_none_or(|source| Some(&*source.origin()) == origin) {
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
