//! How commands reach a host: the host service's messages, its client ([`remote`]), and a client of [`etcd`].

pub(crate) mod certificates;
pub(crate) mod checkup;
pub(crate) mod etcd;
pub(crate) mod jobs;
pub(crate) mod remote;
pub(crate) mod report;
pub(crate) mod secrets;
