//! Clones and restores. Each runs in a thread, and gives the volume its name only when it is complete, so the next
//! operator just begins again.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use admin::Progress;
use admin::restore::{Method, Planned};
use anyhow::{Result, ensure};
use backup::Target;

use super::origin::{self, Origin};
use super::spec::Source;
use crate::api::{Condition, Kind, Object, ObjectExt as _, invalid, refusal, waiting};
use crate::context::Context;
use crate::{names, snapshot};

const RETRY_AFTER: Duration = Duration::from_secs(10);

struct Attempt {
    source: Source,
    /// With when it has ended.
    state: Mutex<(Condition, Option<Instant>)>,
    is_cancelled: AtomicBool,
}

impl Progress for Attempt {
    fn say(&self, line: &str) {
        env::lock(&self.state).0 = waiting("Copying", format!("{}: {line}", self.source.origin()));
    }

    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Relaxed)
    }
}

#[derive(Default)]
pub struct Copier(Option<Arc<Attempt>>);

impl Copier {
    /// Cancels an attempt for any other source. Returns whether that is still ending.
    pub fn cancel_unless(&mut self, source: Option<&Source>) -> bool {
        let Some(other) = self.0.as_ref().filter(|attempt| Some(&attempt.source) != source) else {
            return false;
        };
        other.is_cancelled.store(true, Relaxed);
        self.0.take_if(|other| env::lock(&other.state).1.is_some()).is_none()
    }

    /// Says how far it is.
    pub fn advance(
        &mut self,
        context: &Arc<Context>,
        resource: &Arc<Object>,
        source: &Source,
    ) -> Result<Condition> {
        let known = self.0.as_ref().map(|attempt| env::lock(&attempt.state).clone());
        let (condition, ended) = known.unwrap_or((waiting("Copying", source.origin()), None));
        let pause = if condition.is_warning { RETRY_AFTER } else { RETRY_AFTER / 10 };
        if self.0.is_none() || ended.is_some_and(|ended| ended.elapsed() > pause) {
            let attempt = Arc::new(Attempt {
                source: source.clone(),
                state: Mutex::new((condition.clone(), None)),
                is_cancelled: false.into(),
            });
            let (context, resource, shared) =
                (Arc::clone(context), Arc::clone(resource), Arc::clone(&attempt));
            std::thread::Builder::new().name("copy".to_owned()).spawn(move || {
                let outcome =
                    copy(&context, &resource, &shared).map(|summary| waiting("Copying", summary));
                let failed = |error: anyhow::Error| {
                    error.downcast().unwrap_or_else(|error| source_failed(&error))
                };
                *env::lock(&shared.state) = (outcome.unwrap_or_else(failed), Some(Instant::now()));
            })?;
            self.0 = Some(attempt);
        }
        Ok(condition)
    }
}

/// Without the command line's list of volumes, which has those of other namespaces (rule K3).
fn source_failed(error: &anyhow::Error) -> Condition {
    refusal(
        "SourceFailed",
        format!("{error:#}").split("; --volume can be").next().unwrap_or_default(),
    )
}

fn copy(context: &Context, resource: &Object, attempt: &Attempt) -> Result<String> {
    let (control, namespace, cluster) =
        (&context.control, resource.namespace_name(), attempt.source.cluster().unwrap_or_default());
    let [from, to] = [cluster, resource.name()].map(|name| names::record(namespace, name));
    origin::abandon(control, &to, None)?;
    let record = || origin::write(control, &to, Some(Origin::new(&attempt.source, resource)));
    let forget = |error: anyhow::Error| origin::abandon(control, &to, None).err().unwrap_or(error);
    let summary = if let Source::Restore { time, snapshot, .. } = &attempt.source {
        let target = match (time, snapshot) {
            (Some(time), _) => {
                Target::Time(time.parse().map_err(|why| invalid("source.restore.time", why))?)
            }
            (None, Some(name)) => {
                Target::Snapshot(snapshot_key(context, namespace, cluster, name)?)
            }
            (None, None) => Target::Latest,
        };
        let planned =
            Planned::new(Some(control), &snapshot::location(context)?, &from, &target, attempt)?;
        record()?;
        planned.run(control, &to, Method::Automatic, attempt).map_err(forget)?;
        planned.summary(&to)
    } else {
        let volume = control.volume_named(&from)?.filter(|volume| volume.initialized);
        let missing = || {
            refusal(
                "ClusterNotFound",
                format!("namespace {namespace} has no cluster {cluster} with a database yet"),
            )
        };
        let volume = volume.ok_or_else(missing)?;
        record()?;
        admin::volumes::clone(control, &volume, &to, attempt).map_err(forget)?;
        format!("cloned {cluster}")
    };
    context.api.event(Kind::Cluster, resource, "Normal", "Copied", &summary);
    Ok(summary)
}

/// That of the resource with this name. Without one, the backup may still have a snapshot of the name.
fn snapshot_key(context: &Context, namespace: &str, cluster: &str, name: &str) -> Result<String> {
    // One that was applied again, as after a disaster, takes no snapshot of its own.
    let is_refused = |found: &Object| {
        ["NameTaken", "ClusterNotFound"]
            .iter()
            .any(|reason| found.condition("Ready")["reason"] == *reason)
    };
    let resource =
        context.api.cached(Kind::Snapshot, namespace, name).filter(|found| !is_refused(found));
    let Some(resource) = resource.filter(|found| found.data["spec"]["cluster"] == cluster) else {
        return Ok(name.to_owned());
    };
    ensure!(
        resource.condition("Ready")["status"] == "True",
        waiting("Copying", format!("Snapshot {name} is not ready yet"))
    );
    Ok(snapshot::key(&resource))
}
