//! A development cluster's storage nodes for `sixfold control recover`: those that run, or started for the occasion.

use std::time::{Duration, Instant};

use anyhow::ensure;
use input::plural;
use link::{Client, Party};
use system::{say, signals};
use types::ClusterId;
use wire::Speaker;

use crate::directory::layout::Layout;
use crate::directory::names::CONTROL;
use crate::directory::saved::Saved;
use crate::members::member::{self, Member, Role};
use crate::supervisor::parent::Supervisor;
use crate::supervisor::takeover;

/// Longest wait for nodes to open their stores. Those that have not by then count as down.
const NODES_UP_WITHIN: Duration = Duration::from_secs(120);

/// Calls `work` while the nodes run. Unless it is a dry run, the control plane must be down.
pub fn with_nodes<T>(
    layout: &Layout,
    dry_run: bool,
    work: impl FnOnce(&Saved) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let saved = layout.require()?;
    layout.create()?;
    let Ok(_lock) = takeover::lock(layout) else {
        // `dev up` is running.
        ensure!(
            dry_run || member::find(layout, &saved, CONTROL)?.process(layout).is_none(),
            "the control plane is running; stop it with `sixfold dev kill control --dir {}`, then run \
             this command again",
            layout.shell_word()
        );
        return work(&saved);
    };
    takeover::end_strays(layout, &saved)?;
    signals::install()?;
    let mut supervisor = takeover::prepare(layout.clone(), saved)?;
    let outcome = start_nodes(&mut supervisor).and_then(|()| work(&supervisor.saved));
    supervisor.stop();
    outcome
}

fn start_nodes(supervisor: &mut Supervisor) -> anyhow::Result<()> {
    // A node without a store would wait for the control plane.
    let has_store = |node: &Member| node.dir.join("identity.json").exists();
    let nodes = member::services(&supervisor.layout, &supervisor.saved)
        .into_iter()
        .filter(|member| member.role == Role::Node);
    let mut starting: Vec<Member> = nodes.filter(has_store).collect();
    say(&format!("starting {}", plural(starting.len(), "storage node")));
    for node in &starting {
        supervisor.start(&node.name)?;
    }
    let began = Instant::now();
    while !starting.is_empty() && began.elapsed() < NODES_UP_WITHIN {
        ensure!(signals::requests() == 0, "interrupted; nothing was changed");
        supervisor.turn()?;
        starting.retain(|node| supervisor.end_of(&node.name).is_none() && !answers(node));
    }
    Ok(())
}

/// Whether the node replies to a handshake. It refuses this one, which names no cluster.
fn answers(node: &Member) -> bool {
    let party = Party {
        cluster: ClusterId(0),
        from: Speaker::Control,
        az: None,
        az_latency: Duration::ZERO,
    };
    let connect = |name| Client::connect(name, &node.address, &party, Duration::from_secs(1));
    node.name.parse().is_ok_and(|name| connect(name).is_err_and(|error| error.refusal().is_some()))
}
