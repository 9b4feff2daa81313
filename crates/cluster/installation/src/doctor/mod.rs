//! What is wrong with an installation, and what to do about it. JSON field names are a contract.
//!
//! Reading order: `facts` (what is known), `collect` (asking for it), `finding`, `checks` (the pure judgement).

mod checks;
mod collect;
mod facts;
mod finding;

pub use collect::{DevelopmentFacts, examine_deployment, examine_development};
pub use finding::{Finding, Level};
