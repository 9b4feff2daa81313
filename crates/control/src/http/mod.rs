//! The HTTP server: the leader's [`api`], and the [`redirect`] that the other control processes answer with.

pub(crate) mod api;
pub(crate) mod redirect;
