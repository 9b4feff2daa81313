//! The instances' last heartbeats, by name and by volume.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::time::Instant;

use registry::InstanceHeartbeat;
use types::VolumeId;

/// When an instance was heard, and what it said.
pub(crate) type Heard = (InstanceHeartbeat, Instant);

/// It reads as a map by name.
#[derive(Default)]
pub(crate) struct Instances {
    by_name: BTreeMap<String, Heard>,
    by_volume: BTreeMap<VolumeId, BTreeSet<String>>,
}

impl Deref for Instances {
    type Target = BTreeMap<String, Heard>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl Instances {
    /// Returns what the instance said before.
    pub fn insert(&mut self, heard: Heard) -> Option<Heard> {
        let (name, volume) = (heard.0.name.clone(), heard.0.volume);
        let before = self.by_name.insert(name.clone(), heard);
        if let Some(names) =
            before.as_ref().and_then(|(beat, _)| self.by_volume.get_mut(&beat.volume))
        {
            names.remove(&name);
        }
        self.by_volume.entry(volume).or_default().insert(name);
        before
    }

    pub fn retain(&mut self, keep: impl FnMut(&String, &mut Heard) -> bool) {
        self.by_name.retain(keep);
        self.by_volume.clear();
        for (name, (beat, _)) in &self.by_name {
            self.by_volume.entry(beat.volume).or_default().insert(name.clone());
        }
    }

    pub fn of(&self, volume: VolumeId) -> impl Iterator<Item = &Heard> + Clone {
        self.by_volume.get(&volume).into_iter().flatten().filter_map(|name| self.by_name.get(name))
    }
}
