//! What the library does inside MySQL. It changes the server's data, never its code (`mysql` M16).
//!
//! It adds built-in `plugins` and locks `variables`. Through one of those plugins, `events` follows each command and
//! statement of a `session`, and calls the others: `refusals` on every server, `notes` on a writer, and `reader` and `peers`
//! on a replica, where `generated` keeps the writer's values of stored generated columns. `rebuilds` keeps
//! `ALTER TABLE` from losing rows on 8.4. `errors` sees what the server reports. `aurora` has what Aurora's clients look for, and adds its `rows`
//! to a table. `service` runs the daemon's own sessions, which can take a `snapshot` at a known place of the binary log.

mod aurora;
mod errors;
pub mod events;
mod generated;
mod notes;
mod peers;
mod plugins;
mod reader;
mod rebuilds;
pub mod refusals;
mod rows;
mod service;
mod session;
mod snapshot;
mod variables;

pub use plugins::declare;

use crate::shim::Shim;

pub fn install(shim: &'static Shim) {
    variables::lock(&String::from_utf8_lossy(&shim.setup.locked));
    let kinds = refusals::kinds().chain(reader::kinds()).chain(notes::kinds());
    session::check_kinds(kinds.chain(events::kinds()).chain(rebuilds::kinds()));
    rebuilds::install(&std::env::var(mysql_seam::RELEASE).unwrap_or_default());
    crate::inspection::start(shim);
    if shim.setup.is_replica {
        plugins::show_read_only();
        peers::install(shim);
        crate::drain::start(shim, |_| {});
        crate::support::spawn(|| shim.cache.take_over());
    } else {
        // The daemon counts recovery as a statement.
        shim.stream.sender().note(mysql_seam::Note::End(0));
    }
    service::start(shim);
}
