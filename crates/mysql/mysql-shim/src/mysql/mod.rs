//! What the library does inside MySQL: it adds two built-in `plugins`, locks `variables`, refuses some `statements`, and
//! runs the daemon's sessions in `service`. It changes the server's data, never its code (`mysql` M16).

mod plugins;
mod service;
pub mod statements;
mod variables;

pub use plugins::declare;

use crate::shim::Shim;

pub fn install(shim: &'static Shim) {
    variables::lock(&String::from_utf8_lossy(&shim.setup.locked));
    crate::inspection::start(shim);
    // The daemon counts recovery as a statement.
    shim.stream.sender().note(mysql_seam::Note::End(0));
    service::start(shim);
}
