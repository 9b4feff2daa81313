//! What SQL sessions see of Sixfold: the settings behind the SQL functions, and the RPO limit (rules L50 to L52).
//!
//! This code calls functions that have the same signature in every supported version, and looks into none of the
//! server's structures. A function that raises an error leaves by `longjmp`, so callers hold nothing that needs dropping.
//!
//! Reading order: [`abi`], [`settings`], [`commits`], [`script`].

mod abi;
mod commits;
mod script;
mod settings;

/// Defines the settings and installs the hooks; called once, in the postmaster.
///
/// # Errors
/// The name of a symbol that the server lacks.
pub fn register() -> Result<(), &'static str> {
    let server = abi::server()?;
    settings::define(server);
    commits::hook(server);
    Ok(())
}
