//! A major upgrade, as `sixfold volume upgrade` does it, and then the new parameter groups.

use admin::migration::{self, Context};
use admin::{Progress, volumes};
use registry::{Client, ClusterChange, DbCluster};
use system::privileges::{User, is_root};

use crate::model::names::{CLUSTER_GROUP, INSTANCE_GROUP};
use crate::model::notes::{self, Upgrade};
use crate::model::{group_copies, groups};

/// Unless `TMPDIR` is set. It gets a copy of the database, for which `/tmp` may be memory.
const WORK_DIR: &str = "/var/tmp";

pub(super) fn run(
    control: &Client,
    cluster: &DbCluster,
    upgrade: &Upgrade,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    let mut context = Context::new(control.clone(), |line| tracing::info!("{line}"), || false);
    let current = context.initialized(&cluster.name)?;
    let writer = if current.engine == upgrade.to {
        volumes::verify_replacement(control, &current.volume, "upgraded", progress)
    } else {
        context.work_dir = std::env::var_os("TMPDIR").map_or(WORK_DIR.into(), Into::into);
        context.user =
            is_root().then(|| User::find("postgres")).transpose()?.map(|user| (user.uid, user.gid));
        let done = migration::upgrade(&context, &cluster.name, &upgrade.to.version, progress)?;
        done.volumes.advice.into_iter().for_each(|advice| progress.warn(advice));
        done.writer
    };
    let now = control.cluster(&cluster.name)?.cluster;
    let mut changes = vec![ClusterChange::Annotate(notes::edit(
        notes::ENGINE_VERSION,
        Some(upgrade.label.clone()),
    ))];
    if let Some(name) = &upgrade.cluster_group {
        changes
            .extend(group_copies::apply(&now, &groups::find(control, CLUSTER_GROUP, name)?.value));
    }
    if let Some(name) = &upgrade.instance_group {
        let group = groups::find(control, INSTANCE_GROUP, name)?.value;
        changes.extend(now.instances.iter().map(|instance| group.for_instance(&instance.name)));
    }
    let changed = control.change_cluster_at(&now.name, Some(now.version), changes)?.cluster;
    let outdated = now
        .instances
        .iter()
        .zip(&changed.instances)
        .filter(|(old, new)| now.parameters_of(old) != changed.parameters_of(new));
    let reboots = Vec::from_iter(outdated.map(|(old, _)| ClusterChange::Reboot(old.name.clone())));
    if !reboots.is_empty() {
        control.change_cluster_at(&now.name, None, reboots)?;
    }
    writer
}
