//! What other commands do to a development cluster.

pub(crate) mod environment;
pub(crate) mod faults;
pub(crate) mod inspect;
pub(crate) mod recover;
pub(crate) mod replicas;
pub(crate) mod serve;
pub(crate) mod start;
