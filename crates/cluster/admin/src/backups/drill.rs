//! Restore drills, once or on a schedule. Each result is recorded in the bucket.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use backup::bucket::Store;
use backup::restore::Report;
use backup::restore::drill::{check_objects, drill};
use backup::verification::Verification;
use backup::{Location, Plan, Target, Time, catalog};
use engine::{LaunchOptions, TableCounts};
use registry::{Client, VolumeInfo};
use runtime::Age as _;
use types::{Lsn, VolumeId};

use crate::Progress;
use crate::engines::{self, BACKUP_HOOKS, EngineRef};
use crate::progress::steps;
use crate::reminder::Reminder;
use crate::scratch::{Scratch, ScratchOptions};
use crate::volumes::live_volume;

/// Between two looks at which drills are due.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A drill that failed is repeated after this time, if the schedule's period is longer.
const RETRY_AFTER: Duration = Duration::from_secs(3600);

/// Takes the result of a drill that has passed.
type Passed<'a> = &'a dyn Fn(Verified) -> anyhow::Result<()>;

/// What a drill has checked.
#[derive(Debug)]
#[non_exhaustive]
pub struct Verified {
    /// The volume's name.
    pub name: String,
    /// Its engine.
    pub engine: EngineRef,
    /// The position that was restored.
    pub lsn: Lsn,
    /// Objects of the backup.
    pub objects: u64,
    /// Pages of the restored volume.
    pub pages: u64,
    /// Tables and indexes, if a database server was started.
    pub counts: Option<TableCounts>,
}

/// Runs the drills of one backup location.
pub struct Verifier<'a> {
    control: Client,
    bucket: Store,
    volume: Option<String>,
    scratch: Option<ScratchOptions>,
    progress: &'a dyn Progress,
}

/// Fails unless this host can start a database server of some engine.
pub fn check_programs() -> anyhow::Result<()> {
    let prepare = |engine: engines::EngineRef| engine.prepare(&LaunchOptions::default());
    if !engines::all().any(|engine| prepare(engine).is_ok()) {
        let installed = engines::all().find(|engine| !engine.installed().is_empty());
        prepare(installed.unwrap_or_default()).context(
            "the drill starts a database server on this host, unless --storage-only is given",
        )?;
    }
    Ok(())
}

impl<'a> Verifier<'a> {
    /// Opens the backup. `volume` is a name or an id, or `None` for every volume of the cluster. Without `scratch`, no
    /// database server is started.
    pub fn new(
        control: Client,
        location: &Location,
        volume: Option<String>,
        scratch: Option<ScratchOptions>,
        progress: &'a dyn Progress,
    ) -> anyhow::Result<Verifier<'a>> {
        Ok(Verifier { control, bucket: Store::open(location)?, volume, scratch, progress })
    }

    /// Runs one drill of each of these volumes, and hands `passed` each result. Fails if any has failed.
    pub fn run(&self, volumes: &[(String, VolumeId)], passed: Passed<'_>) -> anyhow::Result<()> {
        let mut failures = Vec::new();
        for (name, id) in volumes.iter().take_while(|_| !self.progress.is_cancelled()) {
            failures.extend(
                self.verify(name, *id).and_then(passed).err().map(|error| format!("{error:#}")),
            );
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    /// The volumes to check: name and id.
    pub fn volumes(&self) -> anyhow::Result<Vec<(String, VolumeId)>> {
        let Some(name) = &self.volume else {
            let volumes = self.control.volumes_in_brief()?.into_iter();
            let in_use = volumes.filter(|of| of.initialized && !of.name.contains('.'));
            return Ok(in_use.map(|volume| (volume.name, volume.id)).collect());
        };
        Ok(vec![match live_volume(&self.control, &self.bucket, name) {
            Some(live) => (live.name, live.id),
            None => catalog::find(&self.bucket, name).map(|index| (index.name, index.volume))?,
        }])
    }

    /// Runs each drill when it is due, until cancelled. The schedule goes by the recorded results, so it survives
    /// a restart.
    pub fn repeat(&self, period: Duration, passed: Passed<'_>) {
        let mut done = std::collections::BTreeMap::<VolumeId, Instant>::new();
        let retry_after = period.min(RETRY_AFTER);
        while !self.progress.is_cancelled() {
            let volumes =
                self.volumes().inspect_err(|error| self.progress.say(&format!("{error:#}")));
            for (name, id) in volumes.unwrap_or_default() {
                let last = Verification::read(&self.bucket, id).ok().flatten();
                let is_fresh = |last: Verification| {
                    let lasts = if last.error.is_some() { retry_after } else { period };
                    !Time::now().is_due(last.time, lasts)
                };
                // A result that could not be recorded must not make it run all the time.
                let has_run = done.get(&id).is_some_and(|at| at.age() < retry_after);
                let is_new = || {
                    let index = catalog::newest_index(&self.bucket, id);
                    index.is_ok_and(|index| index.is_none_or(|index| index.images.is_empty()))
                };
                if last.is_some_and(is_fresh) || has_run || self.progress.is_cancelled() || is_new()
                {
                    continue;
                }
                self.verify(&name, id)
                    .and_then(passed)
                    .unwrap_or_else(|error| self.progress.say(&format!("{error:#}")));
                done.insert(id, runtime::now());
            }
            let looked = runtime::now();
            while looked.age() < LOOK_EVERY && !self.progress.is_cancelled() {
                runtime::sleep(Duration::from_millis(100));
            }
        }
    }

    /// Fails if the drill needs a server that this host lacks. An index that cannot be read is left to the drill.
    fn check_server(&self, name: &str, id: VolumeId) -> anyhow::Result<()> {
        if self.scratch.is_some()
            && let Ok(Some(index)) = catalog::newest_index(&self.bucket, id)
        {
            ensure!(
                engines::of(&index.engine).installed().contains(&index.engine),
                "cannot check the backup of volume {name}: {} is not installed on this host; \
                 install it, use another host, or give --storage-only",
                index.engine
            );
        }
        Ok(())
    }

    /// One drill; records its result, unless this host cannot run it.
    fn verify(&self, name: &str, id: VolumeId) -> anyhow::Result<Verified> {
        self.check_server(name, id)?;
        let outcome = self.drill(name, id);
        let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
        let was_interrupted = error.is_some() && self.progress.is_cancelled();
        if !was_interrupted
            && let Err(error) = Verification::record(&self.bucket, id, Time::now(), error)
        {
            self.progress.say(&format!("warning: cannot record the result: {error:#}"));
        }
        Reminder::new(Some(&self.control), id).send();
        outcome.with_context(|| format!("the backup of volume {name} did not verify"))
    }

    fn drill(&self, name: &str, id: VolumeId) -> anyhow::Result<Verified> {
        let (Verifier { bucket, control, .. }, progress) = (self, self.progress);
        let index = catalog::newest_index(bucket, id)?.context("it has not begun yet")?;
        let mut report = steps(progress);
        let mut plan = Plan::new(bucket, index, &Target::Latest, BACKUP_HOOKS, &mut report)?
            .with_redo(node::redo());
        // The checks write a little, also to a volume that was full.
        plan.index.limit_bytes = None;
        let (engine, mut counts) = (engines::of(&plan.index.engine), None::<TableCounts>);
        let mut inspect = |volume: &VolumeInfo| -> anyhow::Result<()> {
            if let Some(options) = &self.scratch {
                let scratch =
                    Scratch::start(control, volume, engine, (options, &|_| Ok(())), progress)?;
                counts = Some(engine.check_tables(&scratch.server(), &mut steps(progress))?);
            }
            Ok(())
        };
        let checked = drill(bucket, &plan, BACKUP_HOOKS, control, &mut report, &mut inspect)?;
        let objects = checked.objects + self.check_earlier(name, id, &mut report)?;
        let pages = checked.pages;
        // A running archiver uploads several objects at once.
        if live_volume(control, bucket, &id.to_string()).is_none()
            && let Some(why) = catalog::early_end(bucket, id)?
        {
            bail!("it restores up to LSN {}, but {why}", plan.end);
        }
        Ok(Verified { name: name.to_owned(), engine, lsn: plan.end, objects, pages, counts })
    }

    /// Reads the objects of the volumes that this one has replaced, whose moments and snapshots go by its name. Returns their
    /// number.
    fn check_earlier(&self, name: &str, id: VolumeId, report: Report<'_>) -> anyhow::Result<u64> {
        if self.volume.as_ref().is_some_and(|given| given.parse::<VolumeId>().is_ok()) {
            return Ok(0);
        }
        let mut check = |volume: VolumeId| match catalog::newest_index(&self.bucket, volume)? {
            Some(index) => check_objects(&self.bucket, &index, &mut *report),
            None => Ok(0),
        };
        // Its backup, or a snapshot, may be deleted meanwhile.
        let mut check = |volume| check(volume).or_else(|_| check(volume));
        let (history, _) = crate::names::history(Some(&self.control), &self.bucket)?;
        let earlier = history.of(name).lineage(id).into_iter().filter(|volume| *volume != id);
        earlier
            .map(|volume| check(volume).with_context(|| format!("its earlier volume {volume}")))
            .sum()
    }
}
