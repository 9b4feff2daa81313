//! The server's authentication rules, written such that PgBouncer admits no client that the server would refuse (rule T401). Pure.
//!
//! PgBouncer skips a line that it cannot parse, so only forms that every supported version knows are written.

use std::fmt::Write as _;
use std::net::IpAddr;

use registry::pool_access::HostRule;

use super::names::{
    BUILT_IN_USER, CONSOLE_DATABASE, CONSOLE_USER, LOOKUP_USER, REFUSED_USER, is_representable,
    quoted,
};

const EVERYWHERE: [&str; 2] = ["0.0.0.0/0", "::/0"];
/// PgBouncer sorts a line's names again for each one that it reads.
const NAMES_PER_LINE: usize = 100;

/// The text of the file. Adds a message to `unsupported` for each rule that rejects more clients than on the server.
pub(super) fn translate(
    given: &[HostRule],
    requires_tls: bool,
    unsupported: &mut Vec<String>,
) -> String {
    let mut text = String::new();
    for network in EVERYWHERE {
        writeln!(text, "host {CONSOLE_DATABASE} all {network} reject").expect("a string");
        writeln!(text, "host all {CONSOLE_USER},{LOOKUP_USER},{BUILT_IN_USER} {network} reject")
            .expect("a string");
        if requires_tls {
            writeln!(text, "hostnossl all all {network} reject").expect("a string");
        }
    }
    for rule in given {
        unsupported.extend(add_rule(&mut text, rule));
    }
    // This is last, so that a login on the console shows that the whole file was read.
    text + &format!("local {CONSOLE_DATABASE} {CONSOLE_USER} password\n")
}

/// Returns a message if the rule had to become a `reject`.
fn add_rule(text: &mut String, rule: &HostRule) -> Option<String> {
    // What cannot be matched is replaced by something that matches everything.
    let mut obstacle = None;
    let mut instead = |what: String, widest: &[&str]| -> Vec<String> {
        obstacle = Some(what);
        widest.iter().map(|word| (*word).to_owned()).collect()
    };
    let kind = match rule.kind.as_str() {
        "hostgssenc" => return None,
        "host" | "hostnogssenc" => "host".to_owned(),
        "hostssl" | "hostnossl" => rule.kind.clone(),
        other => instead(format!("the type {other}"), &["host"]).concat(),
    };
    let databases = lists(&rule.databases, &rule.quoted_databases, Column::Databases)
        .unwrap_or_else(|word| instead(word, &["all"]));
    let users = lists(&rule.users, &rule.quoted_users, Column::Users)
        .unwrap_or_else(|word| instead(word, &["all"]));
    let networks = networks(rule)
        .unwrap_or_else(|| instead(format!("the address {}", rule.address), &EVERYWHERE));
    if databases.is_empty() || users.is_empty() {
        return None;
    }
    let method = obstacle.map_or_else(|| method(rule), Err);
    let written = method.as_ref().unwrap_or(&"reject");
    for network in &networks {
        for databases in &databases {
            if *written == "trust" && users == ["all"] {
                writeln!(text, "{kind} {databases} {REFUSED_USER} {network} reject")
                    .expect("a string");
            }
            for users in &users {
                writeln!(text, "{kind} {databases} {users} {network} {written}").expect("a string");
            }
        }
    }
    let origin = if rule.origin.is_empty() { "an authentication rule" } else { &rule.origin };
    let explain = |what| {
        format!(
            "{origin} has {what}, which PgBouncer cannot follow, so every client that it might match is rejected; give pooled clients an earlier rule with a network and scram-sha-256"
        )
    };
    method.err().map(explain).or_else(|| rule.unsupported.clone())
}

fn method(rule: &HostRule) -> Result<&str, String> {
    match rule.method.as_str() {
        "reject" => Ok("reject"),
        "trust" | "md5" | "scram-sha-256" | "password" if rule.has_options => {
            Err("options".to_owned())
        }
        same @ ("trust" | "md5" | "scram-sha-256") => Ok(same),
        // PgBouncer cannot log in to the server with a cleartext password, and for `md5` the stored hash would be enough.
        "password" => Ok("scram-sha-256"),
        other => Err(format!("the method {other}")),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Column {
    Databases,
    Users,
}

/// The column's text for one or more lines. The error is a word that PgBouncer cannot match.
///
/// Names that cannot be written are left out, since no client with such a name gets as far as the rules.
fn lists(words: &[String], names: &[String], column: Column) -> Result<Vec<String>, String> {
    if words.iter().any(|word| word == "all") {
        return Ok(vec!["all".to_owned()]);
    }
    let name = |name: &String| is_representable(name).then(|| quoted(name));
    let mut written: Vec<String> = names.iter().filter_map(name).collect();
    for word in words {
        match (column, word.as_str()) {
            (Column::Databases, "sameuser") => written.push(word.clone()),
            (Column::Databases, "replication") => {}
            (Column::Databases, "samerole" | "samegroup") => return Err(word.clone()),
            _ if word.starts_with('/') => return Err(word.clone()),
            _ => written.extend(name(word)),
        }
    }
    Ok(written.chunks(NAMES_PER_LINE).map(|names| names.join(",")).collect())
}

/// A rule's networks; `None` for host names, `samehost` and `samenet`.
fn networks(rule: &HostRule) -> Option<Vec<String>> {
    if rule.address == "all" {
        return Some(EVERYWHERE.map(str::to_owned).into());
    }
    let (address, mask): (IpAddr, IpAddr) =
        (rule.address.parse().ok()?, rule.netmask.as_ref()?.parse().ok()?);
    // PgBouncer matches nothing if the address has bits beyond the mask.
    let network = match (address, mask) {
        (IpAddr::V4(address), IpAddr::V4(mask)) => IpAddr::V4(address & mask),
        (IpAddr::V6(address), IpAddr::V6(mask)) => IpAddr::V6(address & mask),
        _ => return None,
    };
    Some(vec![format!("{network} {mask}")])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `kind databases users address[/netmask] method[+]`: the lines for IPv4, and whether there is a warning.
    fn translated(line: &str) -> (String, bool) {
        let words: Vec<&str> = line.split(' ').collect();
        let list = |at: usize| words[at].split_terminator(',').map(str::to_owned).collect();
        let (address, netmask) =
            words[3].split_once('/').map_or((words[3], None), |(a, m)| (a, Some(m)));
        let rule = HostRule {
            kind: words[0].to_owned(),
            databases: list(1),
            users: list(2),
            address: address.to_owned(),
            netmask: netmask.map(str::to_owned),
            method: words[4].trim_end_matches('+').to_owned(),
            has_options: words[4].ends_with('+'),
            ..HostRule::default()
        };
        let mut text = String::new();
        let warning = add_rule(&mut text, &rule);
        let lines: Vec<_> = text.lines().filter(|line| !line.contains("::/0")).collect();
        (lines.join("; ").replace(REFUSED_USER, "REFUSED"), warning.is_some())
    }

    #[test]
    fn a_rule_that_pgbouncer_can_follow_keeps_its_meaning() {
        for (given, expected) in [
            ("host all all all scram-sha-256", "host all all 0.0.0.0/0 scram-sha-256"),
            ("host all all all password", "host all all 0.0.0.0/0 scram-sha-256"),
            (
                "host all all all trust",
                "host all REFUSED 0.0.0.0/0 reject; host all all 0.0.0.0/0 trust",
            ),
            (
                "hostssl a\"b,sameuser @f,u 10.1.2.3/255.255.0.0 md5",
                r#"hostssl "a""b",sameuser "@f","u" 10.1.0.0 255.255.0.0 md5"#,
            ),
            ("host replication all samenet md5", ""),
            ("hostgssenc all all all gss", ""),
            ("host all  all md5", ""),
            ("host all a\nhost all trust", ""),
        ] {
            assert_eq!(translated(given), (expected.to_owned(), false), "{given}");
        }
    }

    #[test]
    fn a_rule_that_pgbouncer_cannot_follow_admits_nobody_more() {
        for (given, expected) in [
            ("host all ann all ldap", r#"host all "ann" 0.0.0.0/0 reject"#),
            ("hostssl all all all scram-sha-256+", "hostssl all all 0.0.0.0/0 reject"),
            ("host d /^adm .example.com reject", r#"host "d" all 0.0.0.0/0 reject"#),
            ("host samerole all samenet md5", "host all all 0.0.0.0/0 reject"),
            ("hostnew all all all trust", "host all all 0.0.0.0/0 reject"),
        ] {
            assert_eq!(translated(given), (expected.to_owned(), true), "{given}");
        }
    }
}
