//! An installation's DNS domain, and the names below it.
//!
//! ```text
//! CLUSTER.cluster.DOMAIN                   the writer endpoint
//! CLUSTER.cluster-ro.DOMAIN                the reader endpoint
//! ENDPOINT.CLUSTER.cluster-custom.DOMAIN   a custom endpoint
//! PROCESS.instance.DOMAIN                  an instance, by its daemon's name
//! ns1.DOMAIN                               a name server
//! ```
//!
//! Each kind has a label of its own, so no name that a user chooses can collide with another kind's.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Leaves room for the longest custom endpoint within DNS's 253 bytes.
const DOMAIN_BYTES_MAX: usize = 110;
const LABEL_BYTES_MAX: usize = 63;

/// A valid domain, in lower case and without a final dot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Domain(String);

impl FromStr for Domain {
    type Err = String;

    fn from_str(text: &str) -> Result<Domain, String> {
        let text = text.trim();
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if name.len() > DOMAIN_BYTES_MAX {
            return Err(format!("a domain has at most {DOMAIN_BYTES_MAX} characters"));
        }
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        let is_number = |label: &str| label.bytes().all(|c| c.is_ascii_digit());
        if !name.split('.').all(is_label) || name.rsplit('.').next().is_some_and(is_number) {
            return Err(
                "expected a domain such as db.example.com: labels of 1 to 63 ASCII letters, \
                        digits and inner hyphens, separated by dots"
                    .to_owned(),
            );
        }
        Ok(Domain(name))
    }
}

impl TryFrom<String> for Domain {
    type Error = String;

    fn try_from(text: String) -> Result<Domain, String> {
        text.parse()
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Domain {
    /// The name of a cluster's writer endpoint.
    #[must_use]
    pub fn writer(&self, cluster: &str) -> String {
        format!("{cluster}.cluster.{self}")
    }

    /// The name of its reader endpoint.
    #[must_use]
    pub fn reader(&self, cluster: &str) -> String {
        format!("{cluster}.cluster-ro.{self}")
    }

    /// The name of one of its custom endpoints.
    #[must_use]
    pub fn custom(&self, cluster: &str, endpoint: &str) -> String {
        format!("{endpoint}.{cluster}.cluster-custom.{self}")
    }

    /// The name of an instance. `aurora_replica_status()` shows the same `process`, so drivers can derive it.
    #[must_use]
    pub fn instance(&self, process: &str) -> String {
        format!("{process}.instance.{self}")
    }

    /// The name of the first, second or a further name server.
    #[must_use]
    pub fn name_server(&self, number: usize) -> String {
        format!("ns{number}.{self}")
    }

    /// Every name under which a client may reach an instance, whatever its role and its cluster's custom endpoints.
    #[must_use]
    pub fn certificate_names(&self, cluster: &str, process: &str) -> Vec<String> {
        let custom = self.custom(cluster, "*");
        vec![self.writer(cluster), self.reader(cluster), custom, self.instance(process)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_are_accepted_and_other_text_is_refused() {
        for text in ["db.example.com", "DB.Example.COM.", " db.example.com\n"] {
            assert_eq!(text.parse::<Domain>().expect(text).to_string(), "db.example.com");
        }
        let (label, long) = ("a".repeat(64), "a.".repeat(55) + "a");
        let wrong =
            ["", ".", "a..b", ".a", "-a.b", "a-.b", "*.a", "a b", "a_b", "ü.de", "10.0.0.1"];
        for text in wrong.into_iter().chain([label.as_str(), long.as_str()]) {
            assert!(text.parse::<Domain>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_longest_name_fits() {
        let domain: Domain = ("a.".repeat(54) + "aa").parse().expect("the longest");
        assert_eq!(domain.custom(&"c".repeat(63), &"e".repeat(63)).len(), 253);
    }
}
