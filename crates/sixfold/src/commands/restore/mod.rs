//! `sixfold restore`: a new volume from a backup.

pub(crate) mod args;
mod method;
pub(crate) mod wait;

use backup::bucket::Store;
use backup::restore::target::check_name_is_free;
use backup::{Location, Plan, Target};
use registry::{Client, VolumeInfo};
use serde_json::json;

use crate::engines::engine::POSTGRES;
use crate::output::print_result;
use crate::output::progress::progress;
use args::RestoreArgs;
use system::signals;

/// A restore whose target has been found in the backup.
pub(crate) struct Planned {
    pub bucket: Store,
    pub plan: Plan,
}

impl Planned {
    /// Finds the target. Changes nothing.
    pub fn new(from: &Location, volume: &str, target: &Target) -> anyhow::Result<Planned> {
        Planned::in_cluster(None, from, volume, target)
    }

    /// The same; if the volume is one of this cluster's, its backup is known to be running.
    pub fn in_cluster(
        control: Option<&Client>,
        from: &Location,
        volume: &str,
        target: &Target,
    ) -> anyhow::Result<Planned> {
        let bucket = Store::open(from)?;
        let index = wait::index_for(&bucket, control, volume, target)?;
        bucket.check_keys(index.volume)?;
        let plan = Plan::new(&bucket, index, target, POSTGRES, &mut progress())?;
        Ok(Planned { bucket, plan })
    }

    /// Creates the volume.
    pub fn run(&self, control: &Client, name: &str) -> anyhow::Result<VolumeInfo> {
        Ok(self.run_by(&args::MethodArgs::default(), control, name)?.0)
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
    let (location, target) = (args.source.location()?, args.target.target());
    let planned = Planned::in_cluster(Some(&control), &location, &args.volume, &target)?;
    signals::install()?;
    let (volume, is_lazy) = planned.run_by(&args.method, &control, &args.name)?;
    if !args.source.json {
        return print_result(&planned.summary(&volume.name));
    }
    let restored = json!({ "restored": {
        "name": volume.name,
        "id": volume.id.to_string(),
        "source_id": planned.plan.index.volume.to_string(),
        "lazy": is_lazy,
        "lsn": planned.plan.end.to_string(),
        "last_commit_time": planned.plan.last_commit.map(|time| time.to_string()),
    }});
    print_result(&format!("{restored:#}"))
}
