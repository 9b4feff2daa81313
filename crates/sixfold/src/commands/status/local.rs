//! Describes a development cluster's processes for the status.

use admin::status::{Member, Supervised};
use registry::Client;

use crate::commands::dev::layout::{CONTROL, Layout, MAIN_VOLUME, Saved};
use crate::commands::dev::member::{self, Role};

pub(super) fn describe(layout: &Layout, saved: &Saved) -> Supervised {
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
