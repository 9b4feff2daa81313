//! Replaces a rule's groups, `samerole` and regular expressions, none of which PgBouncer has, by the names that they match. Pure.

use std::collections::{BTreeMap, BTreeSet};

use registry::pool_access::HostRule;
use serde::Deserialize;

use super::loaded::WrittenRule;
use super::tokens::Token;

const KEYWORDS: [&str; 5] = ["all", "sameuser", "samerole", "samegroup", "replication"];

type Names = BTreeSet<String>;

/// What the server says that the rules' words stand for.
#[derive(Default, Deserialize)]
pub(super) struct Meanings {
    /// Each group's direct and indirect members, and the group itself.
    groups: BTreeMap<String, Names>,
    /// The roles and databases that each regular expression matches. PostgreSQL 15 has none, and takes them for names.
    patterns: BTreeMap<String, Names>,
    roles: Names,
    databases: Names,
}

/// The roles or databases that one field matches.
#[derive(Clone, Default)]
struct Matched {
    keywords: Names,
    names: Names,
    /// Names that it might match. The server matches a rule's regular expression by bytes, and a query's by characters.
    uncertain: Names,
}

fn keyword(token: &Token) -> Option<&str> {
    (!token.is_quoted).then_some(&token.text)
}

fn is_same_role(token: &Token) -> bool {
    matches!(keyword(token), Some("samerole" | "samegroup"))
}

/// The words whose [`Meanings`] are needed.
pub(super) fn words(rules: &[WrittenRule]) -> Vec<&str> {
    let tokens = rules.iter().flat_map(|rule| rule.databases.iter().chain(&rule.users));
    let needed = tokens.filter(|token| is_same_role(token) || token.text.starts_with(['+', '/']));
    needed.map(|token| token.text.as_str()).collect::<BTreeSet<_>>().into_iter().collect()
}

impl Meanings {
    /// The rules that together stand for this one.
    pub fn expand(&self, rule: &WrittenRule) -> Vec<HostRule> {
        let users = self.users(&rule.users);
        let mut pairs = vec![(self.databases(&rule.databases), users.clone())];
        if rule.databases.iter().any(is_same_role) {
            let owned = self.groups.iter().filter(|(name, _)| self.databases.contains(*name));
            pairs.extend(owned.map(|(name, members)| (Matched::only(name), users.among(members))));
        }
        let mut rules: Vec<_> =
            pairs.iter().map(|(databases, users)| listed(&rule.rest, databases, users)).collect();
        for (mut databases, mut users) in pairs {
            let Some(name) = databases.uncertain.union(&users.uncertain).next() else { continue };
            let unsupported = Some(format!(
                "{} has a regular expression that the pooler cannot apply to {name:?}, as it needs ASCII in both, so that name is rejected; give it an earlier rule of its own",
                rule.rest.origin
            ));
            databases.names.append(&mut databases.uncertain);
            users.names.append(&mut users.uncertain);
            let reject = HostRule { method: "reject".to_owned(), unsupported, ..rule.rest.clone() };
            rules.push(listed(&reject, &databases, &users));
        }
        rules
    }

    fn databases(&self, field: &[Token]) -> Matched {
        let mut matched = Matched::default();
        for token in field {
            match keyword(token) {
                Some(word @ ("all" | "sameuser")) => matched.keywords.extend([word.to_owned()]),
                Some(word) if KEYWORDS.contains(&word) => {}
                _ => self.add_name(&token.text, &self.databases, &mut matched),
            }
        }
        matched
    }

    fn users(&self, field: &[Token]) -> Matched {
        let mut matched = Matched::default();
        for token in field {
            if keyword(token) == Some("all") {
                matched.keywords.insert(token.text.clone());
            } else if let Some(group) = keyword(token).and_then(|word| word.strip_prefix('+')) {
                matched.names.extend(self.groups.get(group).into_iter().flatten().cloned());
            } else {
                self.add_name(&token.text, &self.roles, &mut matched);
            }
        }
        matched
    }

    /// Adds a name, or those of `existing` that a regular expression matches.
    fn add_name(&self, text: &str, existing: &Names, matched: &mut Matched) {
        let Some(matches) = self.patterns.get(text) else {
            matched.names.insert(text.to_owned());
            return;
        };
        for name in existing {
            if !(name.is_ascii() && text.is_ascii()) {
                matched.uncertain.insert(name.clone());
            } else if matches.contains(name) {
                matched.names.insert(name.clone());
            }
        }
    }
}

impl Matched {
    fn only(name: &str) -> Matched {
        Matched { names: [name.to_owned()].into(), ..Matched::default() }
    }

    fn among(&self, members: &Names) -> Matched {
        let names = if self.keywords.is_empty() { &self.names & members } else { members.clone() };
        Matched { keywords: Names::new(), names, uncertain: &self.uncertain & members }
    }

    /// As the two lists of a [`HostRule`].
    fn lists(&self) -> (Vec<String>, Vec<String>) {
        let is_plain = |name: &String| !KEYWORDS.contains(&name.as_str()) && !name.starts_with('/');
        let (mut plain, quoted): (Vec<_>, _) = self.names.iter().cloned().partition(is_plain);
        plain.extend(self.keywords.iter().cloned());
        (plain, quoted)
    }
}

fn listed(rest: &HostRule, databases: &Matched, users: &Matched) -> HostRule {
    let (databases, quoted_databases) = databases.lists();
    let (users, quoted_users) = users.lists();
    HostRule { databases, quoted_databases, users, quoted_users, ..rest.clone() }
}

/// A login trigger may refuse clients, but runs only when a server connection is opened, and sees the router's address.
pub(super) fn reject_for_login_trigger(database: &str) -> HostRule {
    let rest = HostRule {
        kind: "host".to_owned(),
        address: "all".to_owned(),
        method: "reject".to_owned(),
        unsupported: Some(format!(
            "database {database:?} has a login trigger, which does not run for each pooled client, so they are rejected; if it need not, run ALTER DATABASE \"{}\" SET sixfold.allow_pooled_logins = on",
            database.replace('"', "\"\"")
        )),
        ..HostRule::default()
    };
    let everybody = Matched { keywords: ["all".to_owned()].into(), ..Matched::default() };
    listed(&rest, &Matched::only(database), &everybody)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `DATABASES USERS`. Names that must not be taken for keywords follow a semicolon.
    fn expanded(text: &str) -> Vec<String> {
        let meanings: Meanings = serde_json::from_str(
            r#"{"groups": {"shop": ["shop", "all", "ann"]}, "patterns": {"/^a": ["all", "ann"]},
                "roles": ["all", "ann", "bob", "émile"], "databases": ["shop"]}"#,
        )
        .expect("JSON");
        let fields = super::super::tokens::lines(text).remove(0).1;
        let rest = HostRule { method: "trust".to_owned(), ..HostRule::default() };
        let rule = WrittenRule { databases: fields[0].clone(), users: fields[1].clone(), rest };
        let show = |rule: HostRule| {
            let [a, b, c, d] =
                [rule.databases, rule.quoted_databases, rule.users, rule.quoted_users]
                    .map(|names| names.join(","));
            format!("{a};{b} {c};{d} {}", rule.method)
        };
        meanings.expand(&rule).into_iter().map(show).collect()
    }

    #[test]
    fn no_name_becomes_a_keyword_and_what_is_uncertain_is_rejected() {
        assert_eq!(expanded("all,replication +shop"), ["all; ann,shop;all trust"]);
        assert_eq!(expanded(r#""all" "+shop",+none"#), [";all +shop; trust"]);
        assert_eq!(expanded("samerole ann,bob"), ["; ann,bob; trust", "shop; ann; trust"]);
        assert_eq!(expanded("x /^a"), ["x; ann;all trust", "x; ann,émile;all reject"]);
    }
}
