//! Moves PostgreSQL clusters into and out of volumes. The README has the numbered rules (M1 and on).
//!
//! Reading order: `context`; the parsers [`tar`], [`conf`], `postmaster_opts` and [`system_catalogs`]; `workspace`, `programs` and `libpq`
//! (what PostgreSQL's installation does for us); `settings`, `checks`; then [`import`], `logical`, [`mod@export`] and [`mod@upgrade`].

mod checks;
mod context;
mod excerpt;
pub mod export;
pub mod import;
mod libpq;
#[doc(hidden)]
pub mod logical;
#[doc(hidden)]
pub mod postmaster_opts;
mod programs;
mod settings;
pub mod system_catalogs;
pub mod tar;
#[doc(hidden)]
pub mod toc;
pub mod upgrade;
mod workspace;

pub use checks::{Check, local_space};
pub use compute::server::conf;
pub use context::Context;
#[doc(hidden)]
pub use context::Observer;
#[doc(hidden)]
pub use programs::remove_credentials;
