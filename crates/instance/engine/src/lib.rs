//! The interface to a database engine, for everything above the page. The README has the rules.
//!
//! Reading order: [`Engine`], then what its methods take and return: `launch` and `parameters_file` (starting a daemon), `place` (an
//! agent's instance), `settings` and `checks` (drills and comparisons). [`migration`] moves data in and out, and
//! [`library`] finds preload libraries.

mod checks;
mod interface;
mod launch;
pub mod library;
#[doc(hidden)]
pub mod login;
pub mod migration;
mod names;
mod parameters_file;
mod place;
mod settings;

pub use checks::{
    Comparison, DIFFERENCES_LISTED_MAX, Outcome, ScratchServer, TableChecker, TableCounts,
};
pub use interface::{Engine, ParameterCheck, ReplicationSlots};
pub use launch::{Launch, LaunchOptions};
#[doc(hidden)]
pub use names::instance_name;
#[doc(hidden)]
pub use parameters_file::hide_parameters;
pub use place::{CERTIFICATE_FILE, KEY_FILE, Place};
#[doc(hidden)]
pub use settings::ParameterCatalog;
pub use settings::{DefaultParameter, Setting, SettingState, Settings, SettingsOf};
