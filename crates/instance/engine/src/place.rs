//! Where a host agent keeps an instance.

use std::path::PathBuf;

/// The certificate for clients, in [`Engine::certificate_directory`](crate::Engine::certificate_directory).
pub const CERTIFICATE_FILE: &str = "server.crt";
/// Its key.
pub const KEY_FILE: &str = "server.key";

/// An instance's files.
#[derive(Clone, Debug)]
pub struct Place {
    /// Its cache.
    pub dir: PathBuf,
    /// The parameters that were set since its start.
    pub parameters: PathBuf,
    /// Its client authentication rules.
    pub hba: Option<PathBuf>,
    /// The user that its server runs as.
    pub user: String,
}
