//! `replica add` and `replica remove`: short forms of `cluster add-instance main` and `cluster remove-instance main`, with
//! the daemon names and ports of `dev up`.

use std::fs::File;

use admin::request::Request as UpdateRequest;
use admin::{FrontEnd, Terminal};
use anyhow::{Context as _, bail, ensure};
use registry::{
    Client, ClusterRecord, ClusterUpdate, InstanceDefinition, ObservedCluster, local_names,
};

use super::start::{process_note, wait_for_instance};
use crate::clusters::{main, requests};
use crate::directory::layout::Layout;
use crate::directory::names::REPLICAS;
use crate::directory::saved::Saved;
use crate::members::member;
use crate::supervisor::request::{Request, ask};

fn find_main<'a>(saved: &Saved, all: &'a [ObservedCluster]) -> anyhow::Result<&'a ObservedCluster> {
    main::find(saved, all)
        .context("there is no cluster main; run `sixfold dev up` again to create it")
}

/// Adds a replica of this name, or of the first unused one. Returns a line that says so.
pub fn add_replica(layout: &Layout, name: Option<String>, waits: bool) -> anyhow::Result<String> {
    let saved = layout.require()?;
    ask(layout, &Request::Ping)?;
    let control = Client::new(saved.control());
    // Keeps two commands from choosing the same name.
    let lock = File::open(layout.logs()).context("cannot open the cluster's directory")?;
    lock.lock().context("cannot lock the cluster's directory")?;
    let all = control.observe_clusters()?;
    let own = &find_main(&saved, &all)?.cluster;
    let process = free_daemon(own, name.as_deref())?;
    let one_more =
        UpdateRequest { new_instances: vec![InstanceDefinition::default()], ..Default::default() };
    one_more.check(&FrontEnd::command(&control), own, &Terminal)?;
    ask(layout, &Request::Add(process.to_owned()))?;
    let saved = layout.require()?;
    let changes = requests::place_instance(&saved, &all, own, process);
    let added = control.update_cluster(&own.name, changes).inspect_err(|_| {
        ask(layout, &Request::Remove(process.to_owned())).ok(); // or the next `dev up` forgets it
    })?;
    drop(lock);
    let started = wait_for_instance(layout, process, waits)?;
    let name = added.cluster.instances.last().map_or(process, |record| &record.name);
    let port = saved.instance_port(process);
    Ok(format!("added {name}{} on port {port}", process_note(started)))
}

fn free_daemon(main: &ClusterRecord, name: Option<&str>) -> anyhow::Result<&'static str> {
    let is_free = |daemon: &&str| {
        let name = local_names::of_daemon(daemon).unwrap_or_default();
        main.instances.iter().all(|known| known.process != *daemon && known.name != name)
    };
    let Some(name) = name else {
        return REPLICAS.into_iter().find(is_free).context(
            "the volume already has the maximum of 15 replicas; remove one first with `sixfold replica remove NAME`",
        );
    };
    let known = REPLICAS.into_iter().find(|known| *known == local_names::daemon(name));
    let known = known.with_context(|| {
        format!("`{name}` is not a valid replica name; use local-2 to local-16, or any name with `sixfold cluster add-instance main`")
    })?;
    let name = local_names::of_daemon(known).unwrap_or_default();
    ensure!(is_free(&known), "{name} already exists; omit the name to get the first unused one");
    Ok(known)
}

/// The name under which the instance that also goes by this one is shown.
#[doc(hidden)]
pub fn replica_name(layout: &Layout, name: &str) -> String {
    let found = layout.require().and_then(|saved| member::find(layout, &saved, name));
    found.map_or_else(|_| name.to_owned(), |member| member.shown_name().to_owned())
}

/// Stops a replica and deletes its cache.
pub fn remove_replica(layout: &Layout, name: &str) -> anyhow::Result<()> {
    let saved = layout.require()?;
    ask(layout, &Request::Ping)?;
    let control = Client::new(saved.control());
    let all = control
        .observe_clusters()
        .with_context(|| format!("cannot check whether {name} is the writer"))?;
    let ObservedCluster { cluster, instances, .. } = find_main(&saved, &all)?;
    let at = (cluster.instances.iter().position(|known| known.process == name))
        .or_else(|| cluster.instances.iter().position(|known| known.is_called(name)));
    let Some(at) = at else {
        bail!("there is no replica `{name}` in this cluster; see `sixfold replica list`")
    };
    let record = &cluster.instances[at];
    ensure!(
        !instances[at].is_writer,
        "{} is the writer of volume {}; promote another instance first with `sixfold failover`",
        record.name,
        cluster.name
    );
    let status = control
        .update_cluster(&cluster.name, vec![ClusterUpdate::RemoveInstance(record.name.clone())])?;
    admin::clusters::wait_until_settled(&control, status, Some(&record.name), &Terminal)?;
    ask(layout, &Request::Remove(record.process.clone())).map(drop)
}
