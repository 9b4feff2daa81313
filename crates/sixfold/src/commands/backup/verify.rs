//! `sixfold backup verify`: restore drills, once or on a schedule. Each result is recorded in the bucket.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use backup::bucket::Store;
use backup::restore::drill::drill;
use backup::verification::Verification;
use backup::{Plan, Target, Time, catalog};
use registry::{Client, VolumeInfo};
use serde_json::json;
use types::VolumeId;

use super::args::VerifyArgs;
use super::scratch::Scratch;
use crate::output::progress::progress;
use crate::output::{print_result, say};
use admin::engines::BACKUP_HOOKS;
use admin::restore::live_volume;
use engine::{LaunchOptions, TableCounts};
use system::signals;

/// Between two looks at which drills are due.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A drill that failed is repeated after this time, if the schedule's period is longer.
const RETRY_AFTER: Duration = Duration::from_secs(3600);

struct Verifier<'a> {
    args: &'a VerifyArgs,
    address: String,
    control: Client,
    bucket: Store,
}

pub(super) fn run(args: &VerifyArgs) -> anyhow::Result<()> {
    if !args.storage_only {
        // Any one engine will do here; the first error is the default engine's.
        let checks =
            admin::engines::all().map(|engine| engine.prepare(&LaunchOptions::default()).map(drop));
        checks
            .reduce(|first, next| first.or_else(|error| next.map_err(|_| error)))
            .transpose()
            .context(
                "the drill starts a database server on this host, unless --storage-only is given",
            )?;
    }
    let (address, location) = (args.source.cluster.control_address()?, args.source.location()?);
    let (control, bucket) = (Client::new(&address), Store::open(&location)?);
    let verifier = Verifier { args, address, control, bucket };
    let volumes = verifier.volumes()?;
    signals::install()?;
    if let Some(period) = args.every {
        verifier.repeat(period);
        return Ok(());
    }
    let mut failures = Vec::new();
    for (name, id) in volumes.into_iter().take_while(|_| signals::requests() == 0) {
        failures.extend(verifier.verify(&name, id).err().map(|error| format!("{error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

impl Verifier<'_> {
    /// The volumes to check: name and id.
    fn volumes(&self) -> anyhow::Result<Vec<(String, VolumeId)>> {
        let name = &self.args.volume;
        if self.args.all {
            let volumes = self.control.volumes()?.into_iter();
            let in_use = volumes.filter(|of| of.initialized && !of.name.contains('.'));
            return Ok(in_use.map(|volume| (volume.name, volume.id)).collect());
        }
        Ok(vec![match live_volume(&self.control, &self.bucket, name) {
            Some(live) => (live.name, live.id),
            None => catalog::find(&self.bucket, name).map(|index| (index.name, index.volume))?,
        }])
    }

    /// Runs each drill when it is due, until asked to stop. The schedule goes by the recorded results, so it survives
    /// a restart.
    fn repeat(&self, period: Duration) {
        let mut done = std::collections::BTreeMap::<VolumeId, Instant>::new();
        let retry_after = period.min(RETRY_AFTER);
        while signals::requests() == 0 {
            let volumes = self.volumes().inspect_err(|error| say(&format!("{error:#}")));
            for (name, id) in volumes.unwrap_or_default() {
                let last = Verification::read(&self.bucket, id).ok().flatten();
                let is_fresh = |last: Verification| {
                    let lasts = if last.error.is_some() { retry_after } else { period };
                    !Time::now().is_due(last.time, lasts)
                };
                // A result that could not be recorded must not make it run all the time.
                let has_run = done.get(&id).is_some_and(|at| at.elapsed() < retry_after);
                let is_new = || {
                    let index = catalog::newest_index(&self.bucket, id);
                    index.is_ok_and(|index| index.is_none_or(|index| index.images.is_empty()))
                };
                if last.is_some_and(is_fresh) || has_run || signals::requests() > 0 || is_new() {
                    continue;
                }
                self.verify(&name, id).unwrap_or_else(|error| say(&format!("{error:#}")));
                done.insert(id, Instant::now());
            }
            let looked = Instant::now();
            while looked.elapsed() < LOOK_EVERY && signals::requests() == 0 {
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }

    /// One drill; records and prints its result.
    fn verify(&self, name: &str, id: VolumeId) -> anyhow::Result<()> {
        let outcome = self.drill(name, id);
        let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
        let was_interrupted = error.is_some() && signals::requests() > 0;
        if !was_interrupted
            && let Err(error) = Verification::record(&self.bucket, id, Time::now(), error)
        {
            say(&format!("warning: cannot record the result: {error:#}"));
        }
        print_result(
            &outcome.with_context(|| format!("the backup of volume {name} did not verify"))?,
        )
    }

    fn drill(&self, name: &str, id: VolumeId) -> anyhow::Result<String> {
        let Verifier { args, bucket, control, .. } = self;
        let index = catalog::newest_index(bucket, id)?.context("it has not begun yet")?;
        let mut plan = Plan::new(bucket, index, &Target::Latest, BACKUP_HOOKS, &mut progress())?;
        // The checks write a little, also to a volume that was full.
        plan.index.limit_bytes = None;
        let (engine, mut counts) = (admin::engines::of(&plan.index.engine), None::<TableCounts>);
        let mut inspect = |volume: &VolumeInfo| -> anyhow::Result<()> {
            if !args.storage_only {
                let scratch = Scratch::start(&self.address, volume, engine, args)?;
                counts = Some(engine.check_tables(&scratch.server(), &mut progress())?);
            }
            Ok(())
        };
        let checked = drill(bucket, &plan, BACKUP_HOOKS, control, &mut progress(), &mut inspect)?;
        let (objects, pages, lsn) = (checked.objects, checked.pages, plan.end.to_string());
        if args.source.json {
            let mut verified =
                json!({ "name": name, "lsn": lsn, "objects": objects, "pages": pages });
            for any in admin::engines::all() {
                verified[any.table_checker().json_field] = json!(counts.filter(|_| any == engine));
            }
            return Ok(format!("{:#}", json!({ "verified": verified })));
        }
        let checker = engine.table_checker().name;
        let amcheck = counts.map(|TableCounts { databases, tables, indexes, .. }| {
            format!(
                "; {checker} passed {tables} tables and {indexes} indexes in {databases} databases"
            )
        });
        Ok(format!(
            "the backup of volume {name} is intact: checked {objects} objects, restored LSN {lsn}, read {pages} pages{}",
            amcheck.unwrap_or_default()
        ))
    }
}
