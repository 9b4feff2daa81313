//! The local machine: PostgreSQL's programs, users, processes and signals.

pub(crate) mod embedded;
pub(crate) mod engine;
pub(crate) mod logs;
pub(crate) mod mariadb;
pub(crate) mod postgres;
pub(crate) mod private;
pub(crate) mod privileges;
pub(crate) mod processes;
pub(crate) mod signals;
