//! What a volume's databases need from a host, and which of it a host lacks (`control` C283 to C286).
//!
//! Hosts send no lists of what they have. They are told what is needed, try each item, and answer with what they lack.
//! The needs travel only when they have changed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::client::BEAT_TIMEOUT;
use crate::hosts::fnv;
use crate::{Client, EngineVersion, Error, SwitchBegun, SwitchOver};

/// Most bytes of one volume's needs, as JSON.
pub const NEEDS_BYTES_MAX: usize = 32 << 10;

/// Kinds of [`Requirement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A locale of the C library.
    Locale,
    /// The library that sorts text, in exactly this version.
    CollationLibrary,
    /// A file that the server loads.
    Library,
    /// An extension with a library, in this version or a later one.
    Extension,
    /// The writer's release of the server, or a later one. An earlier one serves the databases too.
    Release,
    /// A kind that a later version has added. No host lacks it.
    #[serde(other)]
    Unknown,
}

/// Something that a host has or lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Requirement {
    pub kind: Kind,
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Where a library is looked for, unless that is the server's default.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub search_path: String,
}

impl Requirement {
    #[must_use]
    pub fn new(kind: Kind, name: &str, version: &str) -> Requirement {
        let (name, version) = (name.to_owned(), version.to_owned());
        Requirement { kind, name, version, search_path: String::new() }
    }

    /// Whether a host that lacks it fails to serve something.
    #[must_use]
    pub fn is_serious(&self) -> bool {
        self.kind != Kind::Release
    }

    /// The host has nothing of this name.
    #[must_use]
    pub fn missing(&self) -> Lack {
        Lack { requirement: self.clone(), found: None, needs_restart: false }
    }

    /// The host has another version.
    #[must_use]
    pub fn found_as(&self, version: &str) -> Lack {
        Lack { found: Some(version.to_owned()), ..self.missing() }
    }

    /// The host has it, but its running server cannot use it.
    #[must_use]
    pub fn after_restart(&self) -> Lack {
        Lack { needs_restart: true, ..self.missing() }
    }

    /// The lack of a host whose version is earlier. Only the numbers in the two versions count.
    #[must_use]
    pub fn unless_at_least(&self, version: &str) -> Option<Lack> {
        let numbers = |text: &str| -> Vec<u64> {
            let mut all: Vec<u64> = text.split('.').map_while(|part| part.parse().ok()).collect();
            while all.last() == Some(&0) {
                all.pop();
            }
            all
        };
        let is_numeric = version.split('.').all(|part| part.parse::<u64>().is_ok());
        (is_numeric && numbers(version) < numbers(&self.version)).then(|| self.found_as(version))
    }
}

/// A requirement of one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Need {
    #[serde(flatten)]
    pub requirement: Requirement,
    /// One of the things that need it, such as `database shop`.
    pub purpose: String,
    /// Without it, a database refuses connections.
    #[serde(default)]
    pub is_essential: bool,
    /// The last writer lacked it too.
    #[serde(default)]
    pub writer_lacks: bool,
}

impl Need {
    #[must_use]
    pub fn new(requirement: Requirement, purpose: String) -> Need {
        Need { requirement, purpose, is_essential: false, writer_lacks: false }
    }

    #[must_use]
    pub fn essential(requirement: Requirement, purpose: String) -> Need {
        Need { is_essential: true, ..Need::new(requirement, purpose) }
    }

    /// What it means that a host lacks this.
    #[must_use]
    pub fn describe(&self, lack: &Lack) -> String {
        let Requirement { kind, name, version, .. } = &self.requirement;
        let [name, version, purpose, found] =
            [name.as_str(), version, &self.purpose, lack.found.as_deref().unwrap_or("none")]
                .map(shown);
        let thing = match kind {
            Kind::Locale => "locale",
            _ => "library",
        };
        match kind {
            _ if lack.needs_restart => format!(
                "the {thing} {name} of {purpose} was installed after the server started, and needs a restart"
            ),
            Kind::Locale | Kind::Library | Kind::Unknown => {
                format!("the {thing} {name} of {purpose} is not installed")
            }
            Kind::CollationLibrary => {
                format!("{purpose} is sorted with {name} {version}, and the host has {found}")
            }
            Kind::Extension => format!(
                "{purpose} has version {version} of the extension {name}, and the host only {found}"
            ),
            Kind::Release => format!("the writer has {name} {version}, and the host only {found}"),
        }
    }
}

/// Users' text, for one line of a message.
fn shown(text: &str) -> String {
    input::abbreviate(text, 200).replace(char::is_control, "?")
}

/// Each requirement once, the essential ones first, and no more than fit into [`NEEDS_BYTES_MAX`].
#[must_use]
pub fn normalized(mut needs: Vec<Need>) -> Vec<Need> {
    needs.sort_by(|a, b| {
        let order = (&a.requirement, !a.is_essential, &a.purpose);
        order.cmp(&(&b.requirement, !b.is_essential, &b.purpose))
    });
    needs.dedup_by(|later, first| later.requirement == first.requirement);
    needs.sort_by_key(|need| !need.is_essential);
    let mut free = NEEDS_BYTES_MAX - 1;
    needs.retain(|need| {
        let bytes = serde_json::to_vec(need).map_or(usize::MAX, |json| json.len() + 1);
        let left = free.checked_sub(bytes);
        free = left.unwrap_or(free);
        left.is_some()
    });
    needs
}

/// A number that is never 0, and changes with the value.
#[must_use]
pub fn digest(value: &impl Serialize) -> u64 {
    fnv(serde_json::to_vec(value).unwrap_or_default().into_iter()).max(1)
}

/// A requirement that a host does not meet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lack {
    #[serde(flatten)]
    pub requirement: Requirement,
    /// The version that it has instead.
    #[serde(default)]
    pub found: Option<String>,
    /// It is installed, but only a new server can use it.
    #[serde(default)]
    pub needs_restart: bool,
}

/// When a host that has found these lacks looks again, although the needs are the same.
#[must_use]
pub fn recheck_after<'a>(mut lacks: impl Iterator<Item = &'a Lack>) -> Duration {
    Duration::from_secs(if lacks.any(|lack| lack.requirement.is_serious()) { 3 } else { 30 })
}

/// What a daemon sends every second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceCheck {
    /// The daemon's name.
    pub name: String,
    /// The digest in the last answer; 0 at first.
    pub checked: u64,
    /// Of the needs with that digest, or of those that it offers.
    pub lacks: Vec<Lack>,
    /// The needs, from an instance that knows them better than the last answer.
    pub needs: Option<Vec<Need>>,
}

/// The answer to an [`InstanceCheck`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeNeeds {
    /// 0 while no needs are known.
    pub digest: u64,
    /// Unless the caller has them.
    pub needs: Option<Vec<Need>>,
    /// Whether the caller opened the volume last.
    pub is_writer: bool,
    /// Whether needs are taken from it: from the writer, or in a secondary region from any instance.
    pub is_source: bool,
}

/// What an agent sends every few seconds, so that instances are placed on hosts that can serve them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostCheck {
    /// The digest in the last answer; 0 at first.
    pub checked: u64,
    pub lacks: Vec<(EngineVersion, Lack)>,
}

/// The answer to a [`HostCheck`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostNeeds {
    pub digest: u64,
    /// Those of all clusters, for each of the host's engines; unless the caller has them.
    pub requirements: Option<Vec<(EngineVersion, Vec<Requirement>)>>,
}

/// A [`SwitchOver`] with what releases up to 0.3.0 lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchRequest {
    #[serde(flatten)]
    pub switch: SwitchOver,
    /// Promote the replica even if it is unfit.
    #[serde(default)]
    pub force: bool,
}

impl Client {
    /// # Errors
    /// When there is no answer. A control plane of 0.3.0 or older refuses.
    #[doc(hidden)]
    pub fn check_instance(
        &self,
        volume: VolumeId,
        check: &InstanceCheck,
    ) -> Result<VolumeNeeds, Error> {
        self.send(&format!("/volumes/{volume}/fitness"), check, BEAT_TIMEOUT)
    }

    /// # Errors
    /// As [`Client::check_instance`].
    #[doc(hidden)]
    pub fn check_host(&self, host: &str, check: &HostCheck) -> Result<HostNeeds, Error> {
        self.send(&format!("/hosts/{host}/fitness"), check, BEAT_TIMEOUT)
    }

    /// # Errors
    /// As [`Client::switch_over`].
    #[doc(hidden)]
    pub fn request_switch(
        &self,
        volume: VolumeId,
        request: &SwitchRequest,
    ) -> Result<SwitchBegun, Error> {
        self.post(&format!("/volumes/{volume}/switch"), request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_numeric_version_is_a_lack() {
        let lacks = |wanted, found| {
            Requirement::new(Kind::Extension, "x", wanted).unless_at_least(found).is_some()
        };
        assert!(lacks("15.20", "15.9") && lacks("0.8.0", "0.5.1") && lacks("1.0.1", "1"));
        assert!(!lacks("15.9", "15.20") && !lacks("1.0", "1") && !lacks("1.2", "1.2"));
        assert!(!lacks("3.5.0", "3.5.0dev") && !lacks("2", "ANY") && !lacks("next", "1"));
    }

    #[test]
    fn needs_are_cut_to_size_and_the_essential_ones_stay() {
        let library = |number: usize| {
            let name = format!("{number:0200}");
            Need::new(Requirement::new(Kind::Library, &name, ""), "a function".to_owned())
        };
        let mut needs: Vec<Need> = (0..500).chain(0..500).map(library).collect();
        needs.push(Need { is_essential: true, ..library(499) });
        let kept = normalized(needs);
        assert_eq!(kept[0], Need { is_essential: true, ..library(499) });
        assert_eq!(kept[1..3], [library(0), library(1)]);
        assert!(serde_json::to_vec(&kept).expect("plain values").len() <= NEEDS_BYTES_MAX);
        assert_eq!(normalized(kept.clone()), kept);
    }

    #[test]
    fn a_kind_of_a_later_version_is_read_and_users_text_stays_on_one_line() {
        let sent = serde_json::json!({ "kind": "font", "name": "a\nb", "purpose": "p", "more": 1 });
        let need: Need = serde_json::from_value(sent).expect("readable");
        assert_eq!(need.requirement.kind, Kind::Unknown);
        assert!(need.describe(&need.requirement.missing()).contains("a?b"));
    }
}
