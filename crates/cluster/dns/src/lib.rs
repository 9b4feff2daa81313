//! The authoritative name server of an installation's endpoints and instances. `README.md` has the rules.
//!
//! Reading order: `zone` (a query's answer; pure), `directory` (names and their addresses; pure), `sources` (the
//! control plane, the routers and the saved copy), `server` (UDP and TCP), `probe` (a client, for setup).

mod directory;
mod probe;
mod server;
mod sources;
mod zone;

pub use probe::check_server;
pub use server::Server;
pub use sources::Config;
