//! What this machine knows of a development cluster, for `sixfold status`, `doctor` and `settings reset`.

use std::path::PathBuf;

use admin::status::{Member, Supervised};
use installation::doctor::{DevelopmentFacts, Finding, examine_development};
use registry::Client;

use super::faults::primary;
use crate::directory::layout::Layout;
use crate::directory::names::{CONTROL, MAIN_VOLUME, WRITER};
use crate::directory::saved::Saved;
use crate::members::member::{self, Role};

/// Its processes and endpoints.
pub fn describe(layout: &Layout, saved: &Saved) -> Supervised {
    let mut cluster = Supervised::default();
    for own in member::all(layout, saved) {
        let mut member = Member::default();
        member.role = own.role.as_str().to_owned();
        member.name.clone_from(&own.name);
        member.instance_name = own.instance.as_ref().map(|instance| instance.name.clone());
        member.az.clone_from(&own.zone);
        member.address.clone_from(&own.address);
        member.process = own.process(layout);
        if own.is_in(MAIN_VOLUME) {
            member.data_dir = Some(own.dir.join("pgdata"));
            member.is_replica = own.name != WRITER;
        }
        if own.name == CONTROL && member.process.is_some_and(|process| !process.is_stopped()) {
            cluster.control = Some(Client::new(saved.control()));
        }
        cluster.members.push(member);
    }
    cluster.cluster = saved.cluster.as_ref().and_then(|text| text.parse().ok());
    cluster.volume = MAIN_VOLUME.to_owned();
    cluster.endpoints.writer = Some(saved.endpoint());
    cluster.endpoints.reader = Some(saved.reader_endpoint());
    cluster
}

/// Checks its health.
pub fn examine(layout: &Layout) -> anyhow::Result<Vec<Finding>> {
    let saved = layout.require()?;
    let mut facts = DevelopmentFacts::default();
    facts.directories = vec![layout.dir.clone(), saved.instances.clone()];
    facts.tls = saved.tls.then(|| layout.tls());
    let others = member::all(layout, &saved)
        .into_iter()
        .filter(|member| matches!(member.role, Role::Router | Role::Agent | Role::Api));
    let stopped = others.filter(|member| !member.is_running(layout));
    facts.stopped_processes = stopped.map(|member| member.name).collect();
    facts.nodes =
        saved.nodes().map(|name| (name.to_owned(), saved.address(name).to_owned())).collect();
    Ok(examine_development(saved.control(), facts))
}

/// The directory of the instance that starts as the writer.
#[doc(hidden)]
pub fn writer_dir(layout: &Layout) -> anyhow::Result<PathBuf> {
    let saved = layout.require()?;
    let is_up = member::find(layout, &saved, CONTROL)?.is_running(layout);
    let writer = is_up.then(|| primary(&saved).ok()).flatten().or(saved.failed_writer.clone());
    Ok(saved.instance(writer.as_deref().unwrap_or(WRITER)))
}
