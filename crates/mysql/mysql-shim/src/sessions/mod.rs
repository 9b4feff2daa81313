//! What the library does inside sessions. `hooks` keeps the `phase` and calls the others: `refusals`, `engines` and `generated` on every server;
//! `row_images`, `doubts` and `notes` on a writer; `read_only`, `positions` and `peers` on a replica. `service` runs the
//! daemon's own sessions.

mod doubts;
mod engines;
pub mod generated;
mod hooks;
pub mod notes;
mod peers;
pub mod phase;
mod positions;
mod read_only;
pub mod refusals;
mod row_images;
mod service;

pub use hooks::before_reply;

use crate::server::variables;
use crate::shim::Shim;

/// Runs once, after the server has set up its engines, and before any client, event or replication thread.
pub fn install(shim: &'static Shim) {
    variables::install(&String::from_utf8_lossy(&shim.setup.locked));
    refusals::install();
    engines::install();
    crate::inspection::start(shim);
    if shim.setup.is_replica {
        read_only::install();
        positions::hide_binlog();
        peers::install(shim);
        crate::drain::start(shim, |shim| {
            positions::guard_status(shim);
            peers::count_ids(shim);
        });
        crate::support::spawn(|| shim.cache.take_over());
    } else {
        // The daemon counts recovery as a statement.
        shim.stream.sender().note(mysql_seam::Note::End(0));
    }
    hooks::install();
    service::start(shim);
}
