//! A replica of an inactive copy holds its workers too, until its replay has passed the activation (D163).

use std::sync::{Arc, Weak};
use std::time::Duration;

use link::Party;
use pgwal::keys::Key;

use crate::activation::gate::{self, Gate};
use crate::activation::stored::Stored;
use crate::cache::{StorageReader, VolumeView};
use crate::catalog::file;
use crate::daemon::host::Host;
use crate::replica::view::Whereabouts;

const READ_EVERY: Duration = Duration::from_millis(500);

/// Keeps the thread going.
pub(super) type Watching = Arc<()>;

/// If the workers are held, starts a thread that releases them once the volume is active.
pub(super) fn watch(
    host: &Host<'_>,
    whereabouts: &Arc<Whereabouts>,
    party: Party,
) -> anyhow::Result<Watching> {
    let watching = Watching::default();
    if gate::is_closed(&host.instance) {
        let (gate, wanted) = (Gate::close(&host.instance)?, Arc::downgrade(&watching));
        let view = Arc::clone(whereabouts) as Arc<dyn VolumeView>;
        let run = move || {
            release_when_active(&gate, &StorageReader::new(party, view, Arc::default()), &wanted)
        };
        std::thread::Builder::new().name("activation".to_owned()).spawn(run)?;
    }
    Ok(watching)
}

fn release_when_active(gate: &Gate, reader: &StorageReader, wanted: &Weak<()>) {
    while wanted.strong_count() > 0 {
        let files = reader.entries(&[Key::File(file::AUTO_CONF), Key::File(file::ACTIVATION)]);
        if let Ok([settings, stamp]) = files.as_deref()
            && !(Stored { settings: settings.as_ref(), stamp: stamp.as_ref() }).is_held()
        {
            match gate.open() {
                Ok(()) => return tracing::info!("the copy is active"),
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "cannot release the workers")
                }
            }
        }
        std::thread::sleep(READ_EVERY);
    }
}
