//! Which process carries out a piece of work. Two would be safe, since a volume is named by one atomic update, but each
//! would discard the other's unfinished volume (rule O42).

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use registry::Client;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::front_end::FrontEnd;
use crate::records::store::{self, Result, Stored, is_conflict};

const FOLDER: &str = "rds/claims/";
pub(super) const RENEW_EVERY: Duration = Duration::from_secs(5);
/// A claim that has not been renewed for this long, by the observer's clock, is taken over.
pub(super) const EXPIRES_AFTER: Duration = Duration::from_secs(20);
/// How long a command waits for a claim: longer than one lasts, or than its holder takes to notice that it is to stop.
pub(super) const CLAIMED_WITHIN: Duration = EXPIRES_AFTER.saturating_mul(3);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub name: String,
    /// Its process id, and what tells the namespace of that from those of other hosts, boots and containers.
    process: Option<(i32, String)>,
}

fn process_namespace() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
    let system = rustix::system::uname();
    Some(format!("{} {} {}", system.nodename().to_string_lossy(), boot.trim(), namespace.display()))
}

impl Holder {
    pub fn of(front: &FrontEnd) -> Holder {
        let process = i32::try_from(std::process::id()).ok().zip(process_namespace());
        Holder { name: front.name.clone(), process }
    }

    /// A claim is text, which in 0.3.0 was the name alone.
    fn decode(text: &str) -> Holder {
        serde_json::from_str(text).unwrap_or(Holder { name: text.to_owned(), process: None })
    }

    fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Whether it ran beside this process, and has ended.
    pub fn has_ended(&self) -> bool {
        let local =
            self.process.as_ref().filter(|(_, at)| process_namespace().as_ref() == Some(at));
        let pid = local.and_then(|(pid, _)| Pid::from_raw((*pid).max(0)));
        pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
    }
}

/// The claims that a process holds or watches.
#[derive(Clone)]
pub struct Claims {
    control: Client,
    own: Holder,
    /// A server leaves an ended command's work alone until its claim expires, so that the user can run it again.
    takes_from_ended: bool,
    /// Each claim as it was last seen to change, and when.
    seen: BTreeMap<String, (Stored<String>, Instant)>,
}

impl Claims {
    #[must_use]
    pub fn new(front: &FrontEnd) -> Claims {
        Claims {
            control: front.control.clone(),
            own: Holder::of(front),
            takes_from_ended: front.is_command,
            seen: BTreeMap::new(),
        }
    }

    /// Takes or renews a claim; returns whether this process holds it.
    pub fn hold(&mut self, key: &str) -> Result<bool> {
        let path = format!("{FOLDER}{key}");
        let claim = store::get(&self.control, &path)?
            .unwrap_or_else(|| Stored::new(path, self.own.encode()));
        let unchanged = self.seen.get(key).filter(|(seen, _)| seen.version == claim.version);
        let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
        let holder = Holder::decode(&claim.value);
        let is_own = holder.name == self.own.name;
        let is_due = if is_own {
            claim.version == 0 || holder != self.own || since.elapsed() > RENEW_EVERY
        } else {
            since.elapsed() > EXPIRES_AFTER || self.takes_from_ended && holder.has_ended()
        };
        self.seen.insert(key.to_owned(), (claim.clone(), since));
        if !is_due {
            return Ok(is_own);
        }
        let mut renewed = Stored { value: self.own.encode(), ..claim };
        match renewed.save(&self.control) {
            Err(error) if is_conflict(&error) => return Ok(false),
            outcome => outcome?,
        }
        self.seen.insert(key.to_owned(), (renewed, Instant::now()));
        Ok(true)
    }

    /// The name of the process that had a claim at the last look.
    pub(super) fn holder(&self, key: &str) -> Option<String> {
        self.seen.get(key).map(|(claim, _)| Holder::decode(&claim.value).name)
    }

    /// Deletes a claim as it was last seen, whoever had it.
    pub(super) fn release(&mut self, key: &str) -> Result<()> {
        match self.seen.remove(key).map(|(claim, _)| claim.delete(&self.control)) {
            Some(Err(error)) if !is_conflict(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes the claims on work that has ended, which is all but this.
    pub fn release_others(&mut self, keys: &[String]) -> Result<()> {
        let ended: Vec<String> =
            self.seen.keys().filter(|key| !keys.contains(key)).cloned().collect();
        ended.iter().try_for_each(|key| self.release(key))
    }

    /// Stops watching the claims on work that others have ended.
    pub(super) fn forget_others(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.seen.retain(|key, _| is_kept(key));
    }

    /// Hands the care for one claim to another thread.
    pub(super) fn split_off(&mut self, key: &str) -> Claims {
        let seen = self.seen.remove_entry(key).into_iter().collect();
        Claims { control: self.control.clone(), own: self.own.clone(), seen, ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_of_this_namespace_is_known_to_have_ended() {
        let own = Holder::of(&FrontEnd::command(&Client::new("127.0.0.1:1")));
        assert_eq!(Holder::decode(&own.encode()), own);
        assert!(!own.has_ended());

        let mut child = std::process::Command::new("true").spawn().expect("starts");
        child.wait().expect("ends");
        let at = |namespace: Option<String>| Holder {
            name: String::new(),
            process: i32::try_from(child.id()).ok().zip(namespace),
        };
        assert!(at(process_namespace()).has_ended());
        assert!(!at(Some("another host".to_owned())).has_ended());
        assert_eq!(Holder::decode("api-1"), Holder { name: "api-1".to_owned(), process: None });
    }
}
