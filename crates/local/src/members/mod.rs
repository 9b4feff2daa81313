//! The processes that `dev up` starts.
//!
//! Reading order: [`member`], [`spawn`] (command lines), with [`credentials`], [`agent`] and [`api`].

pub(crate) mod agent;
pub(crate) mod api;
pub(crate) mod credentials;
pub(crate) mod member;
mod spawn;
