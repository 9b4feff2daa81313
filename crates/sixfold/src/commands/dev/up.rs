//! `sixfold dev up`: from a directory to a ready cluster, and to its end.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context as _, bail};
use compute::server::directories::remove_instance;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;

use super::args::UpArgs;
use super::layout::{Layout, Saved, WRITER};
use super::member::{self, Role};
use super::supervisor::Supervisor;
use super::{backup, credentials, engine, free_space, master_key, ready, regions};
use crate::output::say;
use admin::restore::Planned;
use system::privileges::{User, is_root};
use system::processes::{signal_all, wait_gone};
use system::signals;

/// Runs a cluster until it is asked to stop.
pub(crate) fn run(args: &UpArgs) -> anyhow::Result<()> {
    let layout = Layout::new(&args.dir.dir)?;
    let before = layout.load()?;
    let engine = engine::choose(args, before.as_ref())?;
    engine.prepare(&args.tuning.launch_options())?;
    master_key::check(args.master_key_file.as_deref(), &layout, before.as_ref())?;
    let (restore, is_new) = (backup::check(&args.backup, before.as_ref())?, before.is_none());
    let lock = lock(&layout)?;
    let port = engine::port(args, engine, is_new);
    let mut saved = Saved::merge(&layout, before, port, args.replicas, &args.nodes, &args.tuning)?;
    saved.engine = engine;
    backup::configure(&args.backup, &mut saved, is_new);
    regions::configure(&args.regions, &mut saved)?;
    regions::end_strays(&layout, &saved)?;
    end_strays(&layout, &saved)?;
    super::api::configure(args.api, &mut saved);
    for name in std::mem::take(&mut saved.served).keys() {
        remove_instance(&saved.instance(name)).ok(); // only a cache
    }
    let others = saved.regions.ports(saved.port).filter(|_| !saved.regions.is_later());
    for port in [saved.port, saved.port.saturating_add(1)].into_iter().chain(others) {
        check_port(port)?;
    }
    free_space::check(&layout, &saved)?;
    credentials::configure(&args.security, &layout, &mut saved, is_new)?;
    master_key::configure(args.master_key_file.as_deref(), &layout, &mut saved)?;
    signals::install()?;
    let mut supervisor = prepare(layout, saved)?;
    let outcome = bring_up(&mut supervisor, args, restore).and_then(|ready| match ready {
        true => supervise(&mut supervisor),
        false => Ok(()),
    });
    regions::stop_with(&mut supervisor, Supervisor::stop);
    drop(lock);
    outcome
}

/// Makes this the directory's only `dev up` (rule V2).
pub(super) fn lock(layout: &Layout) -> anyhow::Result<File> {
    layout.create()?;
    let path = layout.run().join("dev.lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!(
            "a `sixfold dev up` is already running on {}; stop it with Ctrl-C there, or choose \
             another --dir",
            layout.dir.display()
        );
    }
    Ok(file)
}

/// Ends what a killed `dev up` may have left behind. The lock is held: nobody else uses it.
pub(super) fn end_strays(layout: &Layout, saved: &Saved) -> anyhow::Result<()> {
    let look = || {
        let members = member::all(saved).flat_map(|member| member.processes(layout, saved));
        members.chain(super::agent::children(layout, saved)).collect()
    };
    let count = signal_all(Signal::KILL, look)?;
    if count > 0 {
        say(&format!("killed {count} processes left over from an earlier run"));
        if !wait_gone(Duration::from_secs(10), look) {
            bail!("processes from an earlier run did not exit; check `ps`, then try again");
        }
    }
    Ok(())
}

fn check_port(port: u16) -> anyhow::Result<()> {
    match TcpListener::bind(("127.0.0.1", port)) {
        Ok(_) => Ok(()),
        Err(error) => bail!(
            "cannot listen on port {port} ({error}); stop the process that uses it, or choose another --port (the writer endpoint; the reader endpoint uses the next port)"
        ),
    }
}

pub(super) fn prepare(layout: Layout, mut saved: Saved) -> anyhow::Result<Supervisor> {
    saved.assign_addresses()?;
    saved.create_instances()?;
    if is_root() && !User::find("postgres")?.reaches(&saved.instances) {
        bail!(
            "user postgres cannot access {}; run `chmod o+x` on its parent directories, or choose another --dir",
            saved.instances.display()
        );
    }
    layout.save(&saved)?;
    Supervisor::new(layout, saved)
}

/// Starts everything; false when asked to stop meanwhile.
fn bring_up(
    supervisor: &mut Supervisor,
    args: &UpArgs,
    restore: Option<Planned>,
) -> anyhow::Result<bool> {
    let (dir, logs) = (&supervisor.layout.dir, supervisor.layout.logs());
    say(&format!("cluster in {}, logs in {}", dir.display(), logs.display()));
    start(supervisor, Role::Control)?;
    if !ready::control(supervisor)? {
        return Ok(false);
    }
    super::locale::choose(supervisor, &args.tuning)?;
    start(supervisor, Role::Node)?;
    if !ready::nodes(supervisor)? {
        return Ok(false);
    }
    if let Some(planned) = restore {
        backup::restore(&planned, &supervisor.saved)?;
    }
    if !supervisor.saved.regions.is_empty() {
        return Ok(regions::bring_up(supervisor, args)? && finish(supervisor)?);
    }
    say("storage nodes are up; starting the writer");
    supervisor.start(member::find(&supervisor.saved, WRITER)?)?;
    start(supervisor, Role::Router)?;
    if !ready::write(supervisor)? {
        return Ok(false);
    }
    for name in supervisor.saved.replicas() {
        supervisor.start(member::find(&supervisor.saved, name)?)?;
    }
    finish(supervisor)
}

/// Starts what needs the database, and says that the cluster is ready.
fn finish(supervisor: &mut Supervisor) -> anyhow::Result<bool> {
    super::agent::start(supervisor)?;
    super::api::start(supervisor);
    let mut out = std::io::stdout().lock();
    writeln!(out, "ready: {}", supervisor.saved.engine.url(&supervisor.saved.endpoint()))
        .and_then(|()| out.flush())
        .context("cannot write to standard output")?;
    Ok(true)
}

fn start(supervisor: &mut Supervisor, role: Role) -> anyhow::Result<()> {
    for member in member::all(&supervisor.saved).filter(|member| member.role == role) {
        supervisor.start(member)?;
    }
    Ok(())
}

fn supervise(supervisor: &mut Supervisor) -> anyhow::Result<()> {
    while signals::requests() == 0 {
        supervisor.turn()?;
    }
    Ok(())
}
