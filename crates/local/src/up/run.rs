//! `sixfold dev up`: from a directory to a ready cluster, and to its end.

use std::net::TcpListener;

use admin::restore::Planned;
use anyhow::bail;
use compute::server::directories::remove_instance;
use system::{say, signals};

use super::options::UpOptions;
use super::{agent, api, backup, free_space, locale, master_key, merge, ready, regions, tls};
use crate::directory::layout::Layout;
use crate::directory::names::WRITER;
use crate::directory::saved::Saved;
use crate::members::member::{self, Role};
use crate::supervisor::parent::Supervisor;
use crate::supervisor::takeover::{end_strays, lock, prepare};

/// Runs a cluster until it is asked to stop. `ready` gets its URL once it accepts writes.
pub fn up(
    layout: Layout,
    options: &UpOptions,
    ready: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let before = layout.load()?;
    let engine = merge::choose_engine(options, before.as_ref())?;
    engine.prepare(&options.launch)?;
    master_key::check(options.master_key_file.as_deref(), &layout, before.as_ref())?;
    let (restore, is_new) = (backup::check(options, before.as_ref())?, before.is_none());
    let lock = lock(&layout)?;
    let port = merge::choose_port(options, engine, is_new);
    let mut saved = Saved::merge(&layout, before, port, options.replicas, options)?;
    saved.engine = engine;
    backup::configure(options, &mut saved, is_new);
    regions::configure(options, &mut saved)?;
    regions::end_strays(&layout, &saved)?;
    end_strays(&layout, &saved)?;
    saved.api = options.api.or(saved.api).or(Some(true));
    for name in std::mem::take(&mut saved.served).keys() {
        remove_instance(&saved.instance(name)).ok(); // only a cache
    }
    let others = saved.regions.ports(saved.port).filter(|_| !saved.regions.is_later());
    for port in [saved.port, saved.port.saturating_add(1)].into_iter().chain(others) {
        check_port(port)?;
    }
    for dir in admin::abandoned::remove_all() {
        say(&format!("deleted {}, which an interrupted command left", dir.display()));
    }
    free_space::check(&layout, &saved)?;
    tls::configure(options, &layout, &mut saved, is_new)?;
    master_key::configure(options.master_key_file.as_deref(), &layout, &mut saved)?;
    signals::install()?;
    let mut supervisor = prepare(layout, saved)?;
    let outcome = bring_up(&mut supervisor, options, restore).and_then(|is_up| {
        if !is_up {
            return Ok(());
        }
        let saved = &supervisor.saved;
        ready(&saved.engine.url_of(&saved.instance(WRITER), &saved.endpoint()))?;
        supervise(&mut supervisor)
    });
    regions::stop_with(&mut supervisor, Supervisor::stop);
    drop(lock);
    outcome
}

fn check_port(port: u16) -> anyhow::Result<()> {
    match TcpListener::bind(("127.0.0.1", port)) {
        Ok(_) => Ok(()),
        Err(error) => bail!(
            "cannot listen on port {port} ({error}); stop the process that uses it, or choose another --port (the writer endpoint; the reader endpoint uses the next port)"
        ),
    }
}

/// Starts everything; false when asked to stop meanwhile.
fn bring_up(
    supervisor: &mut Supervisor,
    options: &UpOptions,
    restore: Option<Planned>,
) -> anyhow::Result<bool> {
    let (dir, logs) = (&supervisor.layout.dir, supervisor.layout.logs());
    say(&format!("cluster in {}, logs in {}", dir.display(), logs.display()));
    start(supervisor, Role::Control)?;
    if !ready::control(supervisor)? {
        return Ok(false);
    }
    locale::choose(supervisor, &options.launch)?;
    start(supervisor, Role::Node)?;
    if !ready::nodes(supervisor)? {
        return Ok(false);
    }
    if let Some(planned) = restore {
        backup::restore(&planned, &supervisor.saved)?;
    }
    if !supervisor.saved.regions.is_empty() {
        return Ok(regions::bring_up(supervisor, options)? && finish(supervisor)?);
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

/// Starts what needs the database.
fn finish(supervisor: &mut Supervisor) -> anyhow::Result<bool> {
    agent::start(supervisor)?;
    api::start(supervisor);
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
