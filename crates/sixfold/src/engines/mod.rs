//! The engines.

pub(crate) mod embedded;
pub(crate) mod engine;
pub(crate) mod mariadb;
pub(crate) mod postgres;
