//! The parameters that are for a replica's daemon, and not for its server.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};

/// Their names begin so.
pub const PREFIX: &str = "sixfold.";
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Clone, Copy, Debug)]
pub struct ReplicaSettings {
    /// How long a replaced server may keep sessions, and which share of a node's free space its pin may take.
    pub hold_time: Duration,
    pub hold_percent: u64,
    /// Between two comparisons of a chunk with the writer. Zero turns them off.
    pub compare_interval: Duration,
}

impl Default for ReplicaSettings {
    fn default() -> ReplicaSettings {
        ReplicaSettings {
            hold_time: DAY / 4,
            hold_percent: 25,
            compare_interval: Duration::from_secs(5),
        }
    }
}

impl ReplicaSettings {
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let time =
            || input::duration::seconds(value).map_err(|why| anyhow!("invalid {name}: {why}"));
        match name.strip_prefix(PREFIX) {
            Some("replica_hold_time") => {
                self.hold_time = time()?;
                let allowed = Duration::from_secs(1)..=7 * DAY;
                ensure!(allowed.contains(&self.hold_time), "{name} must be from 1s to 7d");
            }
            Some("replica_hold_percent") => {
                let percent = value.trim().parse().ok().filter(|percent| *percent <= 90);
                self.hold_percent = percent
                    .with_context(|| format!("{name} must be a whole number from 0 to 90"))?;
            }
            Some("replica_compare_interval") => {
                self.compare_interval = time()?;
                ensure!(self.compare_interval <= DAY, "{name} must be at most 1d; 0 turns it off");
            }
            _ => bail!(
                "there is no setting {name}; this edition's replicas have sixfold.replica_hold_time, \
                 sixfold.replica_hold_percent and sixfold.replica_compare_interval"
            ),
        }
        Ok(())
    }
}
