//! Which of several servers carries out an operation. Two would be safe, since a volume is named by one atomic
//! update, but each would discard the other's unfinished volume (rule A6).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::model::store::{self, CONFLICT, Stored};
use crate::{Api, Result};

const FOLDER: &str = "rds/claims/";
const RENEW_EVERY: Duration = Duration::from_secs(5);
/// A claim that has not been renewed for this long, by the observer's clock, is taken over.
const EXPIRES_AFTER: Duration = Duration::from_secs(20);

/// Each claim as it was last seen to change, and when. Its value is the holder's name.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<String, (Stored<String>, Instant)>);

impl Claims {
    /// Takes or renews a claim; returns whether this server holds it.
    pub fn hold(&mut self, api: &Api, key: &str) -> Result<bool> {
        let (path, name) = (format!("{FOLDER}{key}"), &api.config.name);
        let claim =
            store::get(&api.control, &path)?.unwrap_or_else(|| Stored::new(path, name.clone()));
        let unchanged = self.0.get(key).filter(|(seen, _)| seen.version == claim.version);
        let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
        let is_own = claim.value == *name;
        let is_due = claim.version == 0
            || since.elapsed() > if is_own { RENEW_EVERY } else { EXPIRES_AFTER };
        self.0.insert(key.to_owned(), (claim.clone(), since));
        if !is_due {
            return Ok(is_own);
        }
        let mut renewed = Stored { value: name.clone(), ..claim };
        match renewed.save(&api.control) {
            Err(error) if error.code == CONFLICT => return Ok(false),
            outcome => outcome?,
        }
        self.0.insert(key.to_owned(), (renewed, Instant::now()));
        Ok(true)
    }

    /// Deletes the claims of operations that have ended.
    pub fn release_others(&mut self, api: &Api, keys: &[String]) -> Result<()> {
        let ended = self.0.extract_if(.., |key, _| !keys.contains(key));
        for (_, (claim, _)) in ended.collect::<Vec<_>>() {
            match claim.delete(&api.control) {
                Err(error) if error.code != CONFLICT => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
