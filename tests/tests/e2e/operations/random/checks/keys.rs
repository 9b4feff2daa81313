//! After a key rotation, the new master key alone opens every region's nodes and backups.

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::operations::random::executor::Executor;
use crate::operations::random::installation::items;
use crate::operations::random::operation::Region;

impl Executor<'_> {
    /// The ids of the master keys that a region is configured with.
    pub fn keys(&self, region: Region) -> Result<Value> {
        Ok(self.installation.json(region, "key status")?["master_keys"].take())
    }

    pub fn check_keys(&self, old_keys: &Value) -> Result<()> {
        for region in Region::BOTH {
            let status = self.installation.json(region, "key status")?;
            let keys: Vec<&Value> = items(&status["master_keys"]).collect();
            let is_new = keys.len() == 1 && items(old_keys).all(|old| old != keys[0]);
            ensure!(is_new, "{} has the keys {keys:?}, and had {old_keys}", region.name());
            for data in items(&status["nodes"]).chain(items(&status["backups"])) {
                let opens = items(&data["master_keys"]).any(|key| key == keys[0]);
                ensure!(opens, "key {} does not open {data} in {}", keys[0], region.name());
            }
        }
        Ok(())
    }
}
