//! What a volume stores about its activation. Pure.
//!
//! A new copy has a [mark](crate::server::copy_mark). Its first writer replaces that with a stamp, in one record.

use bytes::Bytes;
use daemon::activation::{Identity, Stamp};
use registry::{Client, VolumeInfo};

use crate::catalog::{Catalog, file};
use crate::server::copy_mark::is_marked;

pub(crate) fn encode(stamp: &Stamp) -> Bytes {
    serde_json::to_vec(stamp).expect("plain values").into()
}

/// The two files that say whether a volume is a copy.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub settings: Option<&'a Bytes>,
    pub stamp: Option<&'a Bytes>,
}

impl<'a> Stored<'a> {
    pub fn of(catalog: &'a Catalog) -> Stored<'a> {
        Stored { settings: catalog.file(file::AUTO_CONF), stamp: catalog.file(file::ACTIVATION) }
    }

    /// The stamp, and whether the volume is marked. A stamp that cannot be read counts as a mark.
    fn parse(self) -> (Option<Stamp>, bool) {
        let stamp = self.stamp.map(|stamp| serde_json::from_slice(stamp).ok());
        let is_marked = self.settings.is_some_and(|settings| is_marked(settings));
        let is_unreadable = stamp == Some(None);
        (stamp.flatten(), is_marked || is_unreadable)
    }

    /// The stamp that a writer of this identity goes on with.
    pub fn decide(self, identity: Identity) -> Stamp {
        let (stamp, is_marked) = self.parse();
        Stamp::decide_for_subscriber(stamp.as_ref(), is_marked, identity)
    }

    /// Whether the consumers of its slots may have followed another volume since these were stored.
    pub fn is_overtaken(self, identity: &Identity) -> bool {
        identity.is_overtaken(self.parse().0.as_ref())
    }

    /// Whether the writer that stored these held its workers.
    pub fn is_held(self) -> bool {
        let (stamp, is_marked) = self.parse();
        is_marked || stamp.is_some_and(|stamp| !stamp.is_active())
    }
}

/// Whether the next writer of a volume outside a global database, which has this catalog, would hold its workers.
///
/// # Errors
/// When the control plane does not answer.
pub fn is_inactive(
    control: &Client,
    volume: &VolumeInfo,
    catalog: &Catalog,
) -> Result<bool, registry::Error> {
    let identity = Identity::ask(control, volume.id, &volume.name)?;
    Ok(!Stored::of(catalog).decide(identity).is_active())
}

/// Whether the next writer of a volume, which has this catalog, would invalidate its replication slots (rule D65).
///
/// # Errors
/// When the control plane does not answer.
pub fn is_overtaken(
    control: &Client,
    volume: &VolumeInfo,
    catalog: &Catalog,
) -> Result<bool, registry::Error> {
    Ok(Stored::of(catalog).is_overtaken(&Identity::ask(control, volume.id, &volume.name)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::copy_mark::marked;

    #[test]
    fn only_a_volume_without_a_mark_and_a_stamp_is_taken_to_be_active() {
        assert!(!Stored { settings: None, stamp: None }.is_held());
        assert!(Stored { settings: Some(&marked(b"")), stamp: None }.is_held());
        assert!(Stored { settings: None, stamp: Some(&Bytes::from("{")) }.is_held());
    }
}
