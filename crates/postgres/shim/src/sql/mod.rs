//! What SQL sessions see of Sixfold: the settings behind the SQL functions, the limits on commits (rules L50 to L52, L90), and
//! the reports to write forwarding (L61 to L63).
//!
//! A function that raises an error leaves by `longjmp`, so callers hold nothing that needs dropping.
//!
//! Reading order: [`abi`], [`settings`], [`commits`], [`limits`], [`alter_system`], [`gate`], [`script`], [`session`].

mod abi;
mod alter_system;
mod commits;
mod gate;
mod limits;
mod script;
mod session;
mod settings;

pub use alter_system::raise_refusal;

/// Defines the settings and installs the hooks; called once, in the postmaster.
///
/// # Errors
/// The name of a symbol that the server lacks.
pub fn register() -> Result<(), &'static str> {
    let server = abi::server()?;
    settings::define(server);
    commits::hook(server);
    limits::hook(server);
    gate::install(server);
    session::define(server);
    Ok(())
}

/// Reports a `FATAL` error.
pub fn end_session(sqlstate: [u8; 5], message: &std::ffi::CStr) {
    const FATAL: std::ffi::c_int = 22;
    if let Ok(server) = abi::server() {
        server.report(FATAL, sqlstate, message);
    }
}
