//! Directories for the files of a test.

use std::path::Path;

use anyhow::Result;

/// Lets the `postgres` user, to which the instance drops when started as root, pass through.
///
/// # Errors
/// When the system refuses.
pub fn open_to_everyone(dir: &Path) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    Ok(std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755))?)
}
