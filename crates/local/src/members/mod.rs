//! The processes of a development cluster.
//!
//! Reading order: [`member`], [`spawn`] (the services' command lines), with [`credentials`] and [`api`]; [`holds`].

pub(crate) mod api;
pub(crate) mod credentials;
pub(crate) mod holds;
pub(crate) mod member;
mod spawn;

/// `1 process`, or `2 processes`.
pub(crate) fn process_count(count: usize) -> String {
    input::plural(count, "process")
}
