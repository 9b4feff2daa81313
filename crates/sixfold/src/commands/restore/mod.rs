//! `sixfold restore`: a new volume from a backup.

pub(crate) mod args;

use std::time::{Duration, Instant};

use backup::bucket::Store;
use backup::restore::target::{check_name_is_free, restore};
use backup::{Location, Plan, Target, Time, catalog};
use registry::{Client, VolumeInfo};
use serde_json::json;

use crate::output::progress::progress;
use crate::output::{print_result, say};
use crate::system::engine::POSTGRES;
use crate::system::signals;
use args::RestoreArgs;

/// A running backup is at most about this far behind, so a more recent target is waited for.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(250);

/// A restore whose target has been found in the backup.
pub(crate) struct Planned {
    pub bucket: Store,
    pub plan: Plan,
}

impl Planned {
    /// Finds the target. Changes nothing.
    pub fn new(from: &Location, volume: &str, target: &Target) -> anyhow::Result<Planned> {
        let (bucket, begun) = (Store::open(from)?, Instant::now());
        let mut index = catalog::find(&bucket, volume)?;
        let is_coming = |index: &backup::Index| match *target {
            Target::Time(time) => {
                let is_recent = time <= Time::now() && Time::now() < time.plus(ARCHIVED_WITHIN);
                is_recent && index.latest_time() < Some(time) && begun.elapsed() < ARCHIVED_WITHIN
            }
            _ => false,
        };
        if is_coming(&index) {
            say(&format!("waiting for the backup to reach {target}"));
        }
        while is_coming(&index) && signals::requests() == 0 {
            std::thread::sleep(POLL_EVERY);
            index = catalog::find(&bucket, &index.volume.to_string())?;
        }
        let plan = Plan::new(&bucket, index, target, POSTGRES, &mut progress())?;
        Ok(Planned { bucket, plan })
    }

    /// Creates the volume.
    pub fn run(&self, control: &Client, name: &str) -> anyhow::Result<VolumeInfo> {
        restore(&self.bucket, &self.plan, POSTGRES, control, name, &mut progress())
    }

    /// What volume `name` holds afterwards.
    pub fn summary(&self, name: &str) -> String {
        let Plan { index, end, last_commit, .. } = &self.plan;
        let commit =
            last_commit.map_or_else(String::new, |time| format!(", last commit at {time}"));
        format!(
            "restored volume {name} from {} at LSN {end}{commit}\n\
             It has no replication slots, and its subscriptions are paused (max_logical_replication_workers = 0).",
            index.name
        )
    }
}

/// Restores a volume.
pub(crate) fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let control = Client::new(&args.source.cluster.control_address()?);
    check_name_is_free(&control, &args.name)?;
    let planned = Planned::new(&args.source.location()?, &args.volume, &args.target.target())?;
    signals::install()?;
    let volume = planned.run(&control, &args.name)?;
    if !args.source.json {
        return print_result(&planned.summary(&volume.name));
    }
    let restored = json!({ "restored": {
        "name": volume.name,
        "id": volume.id.to_string(),
        "source_id": planned.plan.index.volume.to_string(),
        "lsn": planned.plan.end.to_string(),
        "last_commit_time": planned.plan.last_commit.map(|time| time.to_string()),
    }});
    print_result(&format!("{restored:#}"))
}
