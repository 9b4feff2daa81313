//! A standby's settings: the volume's, kept up to date, with limits raised to its writer's.
//!
//! - D46: what `ALTER SYSTEM` stores reaches a running replica once its replay has passed it, and is reloaded there.
//!   So do the parameters that it inherits, as in a secondary region (D131).
//! - D47: a standby needs at least its writer's `max_connections` and the like, so promoting standbys would never lower
//!   them. One that runs with more than it is configured to have is restarted when it takes over from a writer that
//!   stopped cleanly. After a crash it is promoted as it is.

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use link::Party;
use pgwal::keys::Key;
use types::Lsn;

use crate::cache::{StorageReader, VolumeView};
use crate::catalog::{Catalog, file};
use crate::daemon::config_files::replace_inherited;
use crate::daemon::host::Host;
use crate::replica::view::Whereabouts;
use crate::server::parameters::Record;
use crate::server::process::Server;
use crate::server::{reset, settings};

const READ_EVERY: Duration = Duration::from_millis(500);
/// Reads go on for so long after the replay has moved: they may be as of a position a little behind it.
const READ_FOR: Duration = Duration::from_secs(5);

/// The volume's `postgresql.auto.conf` and its record of parameters.
type Update = (Bytes, Record);

/// See the module's description.
#[derive(Debug)]
pub struct StandbySettings {
    /// `postgresql.conf`, as a writer would have it.
    configuration: String,
    /// The writer's limits when the standby was started.
    least: Vec<(String, u64)>,
    /// The volume's `postgresql.auto.conf` then, as far as it counted.
    started_with: String,
    /// The volume's file as last applied.
    stored: RefCell<Bytes>,
    /// The volume's record of parameters as last read, and when that was last applied.
    record: RefCell<Record>,
    inherited_at: Cell<Instant>,
    updates: Receiver<Update>,
    /// The reading thread ends when this is dropped.
    _running: Arc<()>,
}

impl StandbySettings {
    /// The settings as of `catalog`; starts a thread that reads later ones.
    ///
    /// # Errors
    /// When a setting is refused, or the thread cannot be had.
    pub fn follow(
        host: &Host<'_>,
        catalog: &Catalog,
        least: &[(String, u64)],
        (whereabouts, party): (Arc<Whereabouts>, Party),
    ) -> anyhow::Result<StandbySettings> {
        let (sender, updates) = channel();
        let running = Arc::new(());
        let wanted = Arc::downgrade(&running);
        let read = move || read_on(&whereabouts, party, &sender, &wanted);
        std::thread::Builder::new().name("settings".to_owned()).spawn(read)?;
        let stored = catalog.file(file::AUTO_CONF).cloned().unwrap_or_default();
        Ok(StandbySettings {
            configuration: host.configuration(catalog)?,
            least: least.to_vec(),
            started_with: accepted(host, &stored)?,
            stored: RefCell::new(stored),
            record: RefCell::new(Record::of(catalog)),
            inherited_at: Cell::new(Instant::now()),
            updates,
            _running: running,
        })
    }

    /// `postgresql.conf` and `postgresql.auto.conf` to start with; `primary` is the file that names the writer.
    #[must_use]
    pub fn files(&self, primary: &str) -> (String, String) {
        let configuration = format!("{}{}", self.configuration, settings::of_standby(primary));
        (configuration, self.for_standby(&self.started_with))
    }

    /// The last file read has the last word.
    fn for_standby(&self, altered: &str) -> String {
        let raised = settings::raised(&[&self.configuration, altered], &self.least);
        format!("{altered}{raised}{}", settings::LAST_WORD_OF_STANDBY)
    }

    /// Has the server take up what `ALTER SYSTEM` has changed on the writer (D46).
    ///
    /// # Errors
    /// When the file cannot be written or the server signalled.
    pub fn refresh(&self, host: &Host<'_>, server: &Server) -> anyhow::Result<()> {
        let Some((stored, record)) = self.updates.try_iter().last() else {
            // The instance's own parameters may have changed what it inherits.
            let is_due = self.inherited_at.get().elapsed() >= READ_EVERY;
            return if is_due { self.inherit(host, server) } else { Ok(()) };
        };
        self.record.replace(record);
        self.inherit(host, server)?;
        if self.stored.replace(stored.clone()) == stored {
            return Ok(());
        }
        let altered = self.for_standby(&accepted(host, &stored)?);
        host.write_server_file("postgresql.auto.conf", &altered)?;
        tracing::info!("ALTER SYSTEM has changed the volume's settings; reloading");
        server.reload()
    }

    fn inherit(&self, host: &Host<'_>, server: &Server) -> anyhow::Result<()> {
        self.inherited_at.set(Instant::now());
        if replace_inherited(&host.server.pgdata(), &self.record.borrow(), &host.given())? {
            tracing::info!("the inherited parameters have changed; reloading");
            server.reload()?;
        }
        Ok(())
    }

    /// One of these limits that the server was started below: its replay pauses when it gets there.
    pub(super) fn exceeded(&self, needed: Vec<(String, u64)>) -> Option<String> {
        let is_above = |(name, needed): &(String, u64)| {
            let started = self.for_standby(&self.started_with);
            let own = settings::value_of(&[&started], name).and_then(|own| own.parse().ok());
            own.is_none_or(|own: u64| own < *needed)
        };
        needed.into_iter().find(is_above).map(|(name, _)| name)
    }

    /// A limit that was set lower than the server runs with, now that `altered` are the volume's settings (D47).
    #[must_use]
    pub fn lowered(&self, host: &Host<'_>, altered: &str) -> Option<String> {
        let given = host.config.settings.iter().fold(String::new(), |mut text, (name, value)| {
            writeln!(text, "{name} = {value}").expect("writing to a String does not fail");
            text
        });
        lowered(&given, &self.started_with, altered, &self.least).map(ToOwned::to_owned)
    }
}

/// A limit that nobody set here stays the writer's, which may have it from its own command line.
fn lowered<'a>(
    given: &str,
    before: &str,
    now: &str,
    least: &'a [(String, u64)],
) -> Option<&'a str> {
    let is_lowered = |(name, least): &&(String, u64)| {
        let number = |altered| settings::value_of(&[given, altered], name)?.parse::<u64>().ok();
        match (number(before), number(now)) {
            (before, Some(now)) => now < before.unwrap_or(0).max(*least),
            (before, None) => before.is_some(),
        }
    };
    least.iter().find(is_lowered).map(|(name, _)| name.as_str())
}

/// The volume's settings as this instance takes them. A reset that another instance has made is forgotten.
fn accepted(host: &Host<'_>, stored: &[u8]) -> anyhow::Result<String> {
    if reset::applied(&host.config.dir, stored).is_none() {
        reset::finish(&host.config.dir)?;
    }
    Ok(host.auto_configuration_of(stored))
}

/// Reads the volume's file while the replay moves. In a thread of its own, since storage may be slow.
fn read_on(whereabouts: &Arc<Whereabouts>, party: Party, to: &Sender<Update>, wanted: &Weak<()>) {
    let view = Arc::clone(whereabouts) as Arc<dyn VolumeView>;
    let reader = StorageReader::new(party, view, Arc::default());
    let (mut at, mut moved) = (Lsn::ZERO, Instant::now());
    loop {
        std::thread::sleep(READ_EVERY);
        if wanted.strong_count() == 0 {
            return;
        }
        let replayed = whereabouts.replayed();
        if replayed != at {
            (at, moved) = (replayed, Instant::now());
        } else if moved.elapsed() > READ_FOR {
            continue;
        }
        match reader.entries(&[file::AUTO_CONF, file::PARAMETERS].map(Key::File)) {
            Ok(files) => {
                if let [Some(stored), record] = &files[..] {
                    let record = Record::decode(record.as_deref().unwrap_or_default());
                    to.send((stored.clone(), record)).unwrap_or_default();
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot read the volume's settings now");
                moved = Instant::now();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_somebody_lowered_is_worth_a_restart() {
        let least = [("max_connections".to_owned(), 300)];
        let is = |given, before, now| lowered(given, before, now, &least).is_some();
        let (low, high) = ("max_connections = '50'\n", "max_connections = '300'\n");
        assert!(is("", low, low), "restarted as a standby, and raised again");
        assert!(is("", high, low), "not restarted yet");
        assert!(is(low, "", ""), "on its command line");
        assert!(is("", high, ""), "reset");
        assert!(!is("", "", ""), "only the writer's command line has it");
        assert!(!is(low, high, high), "ALTER SYSTEM has the last word");
        assert!(!is("", high, "max_connections = '400'\n"), "raised");
    }
}
