//! Rules that admit only the clients whom two servers both admit. Pure.
//!
//! The first rule that matches decides. So there is a rule for each pair that can match the same client, in the order of the first
//! server's rules and then of the second's. What PgBouncer cannot follow is kept, and makes that pair a `reject`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use registry::pool_access::HostRule;

/// PgBouncer goes through all rules for each login.
const RULES_MAX: usize = 10_000;
/// The methods that a pool can follow, from the weakest.
const METHODS: [&str; 4] = ["trust", "md5", "password", "scram-sha-256"];

pub(super) fn intersect(own: &[HostRule], writers: &[HostRule]) -> anyhow::Result<Vec<HostRule>> {
    if own == writers {
        return Ok(own.to_vec());
    }
    let pairs = own.iter().flat_map(|first| writers.iter().map(move |second| both(first, second)));
    let rules: Vec<_> = pairs.flatten().flatten().take(RULES_MAX + 1).collect();
    anyhow::ensure!(
        rules.len() <= RULES_MAX,
        "the rules of the replica and of the writer have over {RULES_MAX} combinations; give both the same rules, or turn write forwarding off"
    );
    Ok(rules)
}

fn both(own: &HostRule, writers: &HostRule) -> Option<Vec<HostRule>> {
    let kind = match (own.kind.as_str(), writers.kind.as_str()) {
        ("hostssl", "hostnossl") | ("hostnossl", "hostssl") => return None,
        ("host" | "hostnogssenc", kind) => kind,
        (kind, "host" | "hostnogssenc" | "hostssl" | "hostnossl") | (_, kind) => kind,
    };
    let (address, netmask) = network(own, writers)?;
    let strength = |rule: &&HostRule| {
        METHODS.iter().position(|method| *method == rule.method).unwrap_or(METHODS.len())
    };
    let rule = |databases: Names, users: Names| {
        (!databases.is_empty() && !users.is_empty()).then(|| HostRule {
            origin: format!("{} or the writer's {}", own.origin, writers.origin),
            kind: kind.to_owned(),
            databases: Vec::from_iter(databases.keywords),
            quoted_databases: Vec::from_iter(databases.names),
            users: Vec::from_iter(users.keywords),
            quoted_users: Vec::from_iter(users.names),
            address: address.clone(),
            netmask: netmask.clone(),
            method: std::cmp::max_by_key(writers, own, strength).method.clone(),
            has_options: own.has_options || writers.has_options,
            unsupported: own.unsupported.clone().or_else(|| writers.unsupported.clone()),
        })
    };
    let users = Names::users(own).common(&Names::users(writers));
    let [first, second] = [own, writers].map(Names::databases);
    let mut rules = Vec::from_iter(rule(first.common(&second), users.clone()));
    for (one, other) in [(&first, &second), (&second, &first)] {
        for name in other.names.iter().filter(|_| one.keywords.contains("sameuser")) {
            let only = Names { keywords: BTreeSet::new(), names: [name.clone()].into() };
            rules.extend(rule(only.clone(), users.common(&only)));
        }
    }
    Some(rules)
}

/// A rule's databases or users.
#[derive(Clone)]
struct Names {
    /// Also the patterns that release 0.4.0 sends.
    keywords: BTreeSet<String>,
    names: BTreeSet<String>,
}

impl Names {
    fn databases(rule: &HostRule) -> Names {
        let keywords = ["all", "sameuser", "samerole", "samegroup", "replication"];
        let mut databases = Names::new(&rule.databases, &rule.quoted_databases, &keywords);
        databases.keywords.remove("replication");
        databases
    }

    fn users(rule: &HostRule) -> Names {
        Names::new(&rule.users, &rule.quoted_users, &["all"])
    }

    fn new(words: &[String], quoted: &[String], keywords: &[&str]) -> Names {
        let is_keyword = |word: &String| keywords.contains(&word.as_str()) || word.starts_with('/');
        let (keywords, mut names): (BTreeSet<_>, _) = words.iter().cloned().partition(is_keyword);
        names.extend(quoted.iter().cloned());
        Names { keywords, names }
    }

    fn is_empty(&self) -> bool {
        self.keywords.is_empty() && self.names.is_empty()
    }

    fn common(&self, other: &Names) -> Names {
        if self.keywords.contains("all") || other.is_empty() {
            return other.clone();
        }
        if other.keywords.contains("all") || self.is_empty() {
            return self.clone();
        }
        let mut keywords = &self.keywords | &other.keywords;
        if self.keywords.contains("sameuser") != other.keywords.contains("sameuser") {
            keywords.remove("sameuser");
        }
        Names { keywords, names: &self.names & &other.names }
    }
}

/// The address and the mask that match what both rules' do, unless that is nothing.
fn network(first: &HostRule, second: &HostRule) -> Option<(String, Option<String>)> {
    let parse = |rule: &HostRule| -> Option<[IpAddr; 2]> {
        Some([rule.address.parse().ok()?, rule.netmask.as_ref()?.parse().ok()?])
    };
    let (Some(one), Some(other)) = (parse(first), parse(second)) else {
        let is_host_name = first.address != "all" && parse(first).is_none();
        let kept = if is_host_name || second.address == "all" { first } else { second };
        return Some((kept.address.clone(), kept.netmask.clone()));
    };
    let bits = |address| match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    let text = |bits: u128| match u32::try_from(bits) {
        Ok(short) if one[0].is_ipv4() => IpAddr::V4(short.into()).to_string(),
        _ => IpAddr::V6(bits.into()).to_string(),
    };
    let ([address, mask], [other_address, other_mask]) = (one.map(bits), other.map(bits));
    let overlap = one[0].is_ipv4() == other[0].is_ipv4()
        && (address ^ other_address) & mask & other_mask == 0;
    let network = (address & mask) | (other_address & other_mask);
    overlap.then(|| (text(network), Some(text(mask | other_mask))))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// The place in [`METHODS`] of the method with which the rules admit a client. `None` if they do not.
    fn method(rules: &[HostRule], [kind, database, user, from]: [&str; 4]) -> Option<usize> {
        let has = |list: &[String], word: &str| list.iter().any(|own| own == word);
        let ip = |text: &str| text.parse::<Ipv4Addr>().ok().map(Ipv4Addr::to_bits);
        let rule = rules.iter().find(|rule| {
            let databases = [&rule.databases[..], &rule.quoted_databases].concat();
            let users = [&rule.users[..], &rule.quoted_users].concat();
            let masked = |address| Some(ip(address)? & ip(rule.netmask.as_ref()?)?);
            ["host", kind].contains(&rule.kind.as_str())
                && (has(&databases, "all")
                    || has(&databases, database)
                    || has(&databases, "sameuser") && database == user)
                && (has(&users, "all") || has(&users, user))
                && (rule.address == "all"
                    || masked(from).is_some() && masked(from) == masked(&rule.address))
        })?;
        METHODS.iter().position(|method| *method == rule.method)
    }

    #[test]
    fn a_client_needs_the_stronger_method_of_two_servers_that_both_admit_it() {
        let mut state = 81_usize;
        let mut pick = |choices: &'static str| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let choices = Vec::from_iter(choices.split(' '));
            choices[(state >> 33) % choices.len()]
        };
        let list = |text: &str| text.split(',').map(str::to_owned).collect();
        let mut admitted = 0;
        for _ in 0..2_000 {
            let [own, writers] = [[(); 4]; 2].map(|rules| {
                rules.map(|()| {
                    let mut network = pick(
                        "all all 10.1.0.7/255.0.0.0 10.1.0.0/255.255.0.0 0.0.0.1/0.0.0.255 ::/::",
                    )
                    .split('/');
                    HostRule {
                        kind: pick("host host hostssl hostnossl").to_owned(),
                        databases: list(pick("all all a a,b sameuser sameuser,b replication")),
                        users: list(pick("all all a b,c")),
                        address: network.next().unwrap_or_default().to_owned(),
                        netmask: network.next().map(str::to_owned),
                        method: pick("trust md5 scram-sha-256 reject").to_owned(),
                        ..HostRule::default()
                    }
                })
            });
            let combined = intersect(&own, &writers).expect("few rules");
            for _ in 0..20 {
                let client = ["hostssl hostnossl", "a b c", "a b c", "10.1.0.1 10.2.0.2 11.0.0.1"]
                    .map(&mut pick);
                let both = method(&own, client).zip(method(&writers, client));
                let expected = both.map(|(own, writers)| own.max(writers));
                assert_eq!(method(&combined, client), expected, "{client:?} {own:?} {writers:?}");
                admitted += usize::from(expected.is_some());
            }
        }
        assert!(admitted > 2_000, "{admitted}");
    }
}
