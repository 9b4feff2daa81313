//! `sixfold compute`: prepares an instance's directory and user, then runs its daemon.

pub(crate) mod args;
mod directory;

use std::time::Duration;

use anyhow::Context as _;
use installation::host::identity::instance_identity;
use local::join;
use registry::InstanceRole;

use super::service::{begin, follow};
use args::{ComputeArgs, RoleName};

/// Default of `--cache-size`.
const CACHE_BYTES_DEFAULT: u64 = 8 << 30;

/// Runs an instance until it is asked to stop.
pub(crate) fn run(args: ComputeArgs) -> anyhow::Result<()> {
    begin("compute", args.name.as_str(), &args.file)?;
    tracing::debug!(?args, "effective options");
    let mut options = args.tuning.launch_options();
    options.programs = args.pg_bin;
    options.shim = args.shim;
    options.ident = args.ident;
    options.no_prewarm = !args.prewarm;
    options.working_set_interval = args.working_set_interval;
    let launch = args.engine.prepare(&options)?;
    let hba = args.hba.map(std::path::absolute).transpose();
    let hba = hba.context("cannot find the current directory")?;
    let (identity, mut security) =
        (instance_identity(&args.volume, args.name.as_str()), args.security);
    if security.tls.is_none() && args.supervised.supervisor.is_none() {
        security.tls = join(&args.control, &identity, Some(&args.user))?;
    }
    security.tls =
        security.tls.map(|dir| directory::keep_reachable(dir, &args.user)).transpose()?;
    security.install(&identity)?;
    insight::open_own_log();
    let (dir, shim) = directory::enter(&args.dir, &launch.shim, &args.user, args.own_group_only)?;
    follow(&args.supervised, Duration::ZERO)?;
    let cache_size = args.tuning.cache_size.unwrap_or(CACHE_BYTES_DEFAULT);
    let config = compute::ComputeConfig {
        name: args.name,
        role: match args.role {
            RoleName::Writer => InstanceRole::Writer,
            RoleName::Replica => InstanceRole::Replica,
        },
        tier: args.tier,
        dir,
        control: args.control,
        volume: args.volume,
        group_bytes: args.tuning.group_size,
        port: args.port,
        listen: args.listen,
        relay: args.relay,
        hba,
        pg_bin: launch.programs,
        shim,
        cache_size,
        // A running transaction's pages stay however many they are; the disk is the limit then.
        cache_limit: args.tuning.cache_limit.unwrap_or(u64::MAX).max(cache_size),
        az: Some(args.az),
        az_latency: args.tuning.az_latency.unwrap_or_default(),
        http: args.http,
        settings: args.tuning.set,
        ignore_alter_system: args.ignore_alter_system,
        evict_everything: args.evict_everything,
    };
    (launch.run)(&config)
}
