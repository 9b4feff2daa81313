//! `sixfold compute`: prepares an instance's directory and user, then runs its daemon.

pub(crate) mod args;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use registry::InstanceRole;

use super::service::{begin, follow};
use crate::system::postgres;
use crate::system::privileges::{User, is_root};
use args::{ComputeArgs, RoleName};

/// Default of `--cache-size`.
const CACHE_BYTES_DEFAULT: u64 = 8 << 30;

/// Runs an instance until it is asked to stop.
pub(crate) fn run(args: ComputeArgs) -> anyhow::Result<()> {
    begin("compute", args.name.as_str(), &args.file)?;
    for (name, value) in &args.tuning.set {
        compute::settings::check(name, value)?;
    }
    let pg_bin = postgres::programs(args.pg_bin.as_deref())?;
    let shim = postgres::shim(args.shim.as_deref())?;
    let hba = args.hba.map(std::path::absolute).transpose();
    let hba = hba.context("cannot find the current directory")?;
    let dir = std::path::absolute(&args.dir).context("cannot find the current directory")?;
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let dir = dir.canonicalize().with_context(|| format!("cannot find {}", dir.display()))?;
    let shim = take_shim(&shim, &dir)?;
    if is_root() {
        let user = User::find(&args.user)?;
        hand_over(&user, &dir)?;
        user.become_for_good()?;
    }
    // Whatever runs for this instance is found by its working directory.
    std::env::set_current_dir(&dir)
        .with_context(|| format!("cannot change directory to {}", dir.display()))?;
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
        pg_bin,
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
    compute::run(&config)
}

/// Copies the preload library into the instance's directory: PostgreSQL's user can read it there,
/// and a rebuild does not change it under a running server. By renaming, because a server that
/// outlived its daemon still has the old file mapped; and only when it changed, because a full disk
/// must not keep the daemon from that server.
fn take_shim(shim: &Path, dir: &Path) -> anyhow::Result<PathBuf> {
    let (copy, draft) = (dir.join("libsixfold_shim.so"), dir.join("libsixfold_shim.so.new"));
    if fs::read(&copy).ok().is_some_and(|old| fs::read(shim).is_ok_and(|new| old == new)) {
        return Ok(copy);
    }
    fs::copy(shim, &draft)
        .and_then(|_| fs::rename(&draft, &copy))
        .with_context(|| format!("cannot copy {} to {}", shim.display(), copy.display()))?;
    Ok(copy)
}

/// Gives the directory to PostgreSQL's user.
fn hand_over(user: &User, dir: &Path) -> anyhow::Result<()> {
    if !user.reaches(dir) {
        bail!(
            "user {} cannot access {}; run `chmod o+x` on its parent directories, or choose another --dir",
            user.name,
            dir.display()
        );
    }
    user.own(dir)?;
    user.own_one(&dir.join("libsixfold_shim.so"))
}
