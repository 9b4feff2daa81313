//! Whether all copies are complete. While clients write they are never all at one place, so what counts is
//! that each has what the most complete one had when somebody began to wait.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::Value;

use crate::Cluster;

/// How far the most complete member of each group was, by the group's number.
struct Reached(BTreeMap<u64, u64>);

/// A log position as PostgreSQL prints it.
#[must_use]
pub fn lsn(text: &Value) -> Option<u64> {
    let (high, low) = text.as_str()?.split_once('/')?;
    let half = |text| u64::from_str_radix(text, 16).ok();
    Some(half(high)? << 32 | half(low)?)
}

fn list<'a>(of: &'a Value, field: &str) -> &'a [Value] {
    of[field].as_array().map_or(&[], Vec::as_slice)
}

impl Reached {
    fn of(status: &Value) -> Reached {
        let furthest = |group: &Value| {
            let scl = list(group, "members").iter().filter_map(|member| lsn(&member["scl"])).max();
            Some((group["id"].as_u64()?, scl?))
        };
        Reached(list(status, "groups").iter().filter_map(furthest).collect())
    }

    /// Whether every group has six healthy members that have all of it, and nobody joins.
    fn by_all(&self, status: &Value) -> bool {
        let whole = |group: &Value| {
            let members = list(group, "members");
            let until = group["id"].as_u64().and_then(|id| self.0.get(&id)).copied().unwrap_or(0);
            let has_it = |member: &Value| {
                member["state"] == "healthy" && lsn(&member["scl"]).is_some_and(|scl| scl >= until)
            };
            members.len() == 6 && members.iter().all(has_it) && list(group, "joining").is_empty()
        };
        let groups = list(status, "groups");
        !groups.is_empty() && groups.iter().all(whole)
    }
}

impl Cluster {
    /// Waits until every copy of every group is whole, nobody joins, and `is` is so as well. Clients may go
    /// on writing.
    ///
    /// # Errors
    /// As [`Cluster::wait_until`].
    pub fn wait_until_whole(&self, what: &str, is: impl Fn(&Value) -> bool) -> Result<Value> {
        let reached = Reached::of(&self.status()?);
        self.wait_until(what, |status| reached.by_all(status) && is(status))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn copies_are_whole_when_all_have_what_one_had() {
        let status = |scls: [&str; 6], state: &str| {
            let member = |scl| json!({"scl": scl, "state": state});
            json!({"groups": [{"id": 0, "members": scls.map(member), "joining": []}]})
        };
        let before = status(["1/10", "0/FF", "0/FF", "0/FF", "0/FF", "0/FF"], "healthy");
        let reached = Reached::of(&before);
        assert!(!reached.by_all(&before));
        let later = ["1/10", "1/20", "1/30", "1/20", "2/0", "1/11"];
        assert!(reached.by_all(&status(later, "healthy")));
        assert!(!reached.by_all(&status(later, "hydrating")));
        assert!(!reached.by_all(&json!({})));
    }
}
