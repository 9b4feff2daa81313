//! A pooled endpoint: a stock PgBouncer on the endpoint's address, whose only server is a listener of the router's own (rules T400
//! to T403).
//!
//! ```text
//! client ──► PgBouncer ──► gate ──► lookup    answers `auth_query` from what a daemon has just read
//!                           └─────► budget ──► an ordinary session of the router ──► PostgreSQL
//! ```
//!
//! Reading order: [`names`]; who may log in: [`accounts`], [`rules`], [`intersection`], [`tls`], [`lookup`]; server connections: [`budget`], [`gate`],
//! [`cancels`], [`stuck`]; PgBouncer: [`files`], [`console`], [`process`], [`reload`], [`revocation`]; the servers: [`daemons`], [`forwarding`], [`source`];
//! and what drives them: [`logins`], [`supervisor`] and its [`handle`].

mod accounts;
mod budget;
mod cancels;
mod console;
mod daemons;
mod files;
mod forwarding;
mod gate;
mod handle;
mod intersection;
mod logins;
mod lookup;
mod names;
mod process;
mod reload;
mod revocation;
mod rules;
mod source;
mod stuck;
mod supervisor;
mod tls;

pub(crate) use files::HOLD_FOR;
pub(crate) use gate::Gate;
pub(crate) use handle::{Budgets, Pool};
pub(crate) use supervisor::{Site, Status};
