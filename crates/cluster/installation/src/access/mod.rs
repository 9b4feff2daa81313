//! Who may use an installation, and the authentication rules that all of its clusters share.
//!
//! Reading order: `hosts` (which of them follow a change), `people`, `rules`.

mod hosts;
mod people;
mod rules;

pub use people::{Holder, NEVER, connect, grant, holders, revoke, revoke_if_personal};
pub use rules::{RulesInUse, RulesOnHost, check_rules, read_rules, rules_in_use, set_rules};

pub use crate::client::commands::{CommandJob, RemoteCommand, run_remotely, runs_commands};
pub use crate::client::remote::REFUSED_IDENTITY;
