//! What this machine knows of a development cluster, for `sixfold status` and `sixfold doctor`.

use admin::status::{Member, Supervised};
use installation::doctor::{DevelopmentFacts, Finding, examine_development};
use registry::Client;

use crate::directory::layout::Layout;
use crate::directory::names::{CONTROL, MAIN_VOLUME};
use crate::directory::saved::Saved;
use crate::members::member::{self, Role};

/// Its processes and endpoints.
pub fn describe(layout: &Layout, saved: &Saved) -> Supervised {
    let mut cluster = Supervised::default();
    for own in member::all(saved) {
        let mut member = Member::default();
        member.role = own.role.as_str().to_owned();
        member.name = own.name.to_owned();
        member.az = own.az().map(ToOwned::to_owned);
        member.address = own.address(saved);
        member.process = own.process(layout);
        if own.role == Role::Compute && !saved.served.contains_key(own.name) {
            member.data_dir = Some(own.dir(layout, saved).join("pgdata"));
            member.is_replica = own.is_replica();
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
    let others = member::all(&saved)
        .filter(|member| matches!(member.role, Role::Router | Role::Agent | Role::Api));
    let stopped =
        others.filter(|member| member.process(layout).is_none_or(|process| process.is_stopped()));
    facts.stopped_processes = stopped.map(|member| member.name.to_owned()).collect();
    facts.nodes =
        saved.nodes().map(|name| (name.to_owned(), saved.address(name).to_owned())).collect();
    Ok(examine_development(saved.control(), facts))
}
