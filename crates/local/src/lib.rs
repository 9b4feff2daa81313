//! A whole cluster on one machine, each service in its own process. `README.md` has the rules.
//!
//! Reading order: `directory` (files and saved options), `members` (the processes), `clusters` (requests to the control plane), `supervisor`
//! (the services' parent), `up` (from a directory to a ready cluster), `operations` (the other commands), `development` (the agent's view).

mod clusters;
mod development;
mod directory;
mod members;
mod operations;
mod supervisor;
mod up;

pub use development::around_agent;
pub use directory::layout::Layout;
pub use directory::names::WRITER;
pub use directory::regions::controls;
pub use directory::saved::Saved;
pub use members::credentials::join;
pub use operations::environment::environment;
pub use operations::faults::{Fault, kill, wipe};
#[doc(hidden)]
pub use operations::inspect::writer_dir;
pub use operations::inspect::{describe, examine};
pub use operations::recover::with_nodes;
#[doc(hidden)]
pub use operations::replicas::replica_name;
pub use operations::replicas::{add_replica, remove_replica};
pub use operations::serve::{Serving, check_servable, serve, stop_serving};
pub use operations::start::start;
pub use up::options::UpOptions;
pub use up::run::up;
