//! Random lines of `pg_hba.conf`, and which of them applies to a login.
//!
//! The server alone decides who must be refused. The matching here only aims logins and recognizes the manual's exceptions.
//! No rule makes the server ask another service, as `ident`, `ldap` and `radius` would.

use std::fmt;
use std::net::Ipv4Addr;

use super::catalog::{Catalog, DATABASES, quoted};
use super::client::{Login, truncated};
use super::dice::Dice;
use super::transport::Transport;

/// The address from which the routers reach the servers.
pub const ROUTER: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// The clients' addresses.
pub const SOURCES: [Ipv4Addr; 5] = [
    ROUTER,
    Ipv4Addr::new(127, 64, 0, 9),
    Ipv4Addr::new(127, 64, 0, 130),
    Ipv4Addr::new(127, 64, 7, 9),
    Ipv4Addr::new(127, 99, 0, 2),
];
const ALL_BUT_THE_ROUTER: Address = Address::Prefix(Ipv4Addr::new(127, 64, 0, 0), 10);
pub const SCRAM: &str = "scram-sha-256";
const PATTERNS: [Name; 4] = [
    Name::Pattern("/^a", |name| name.starts_with('a')),
    Name::Pattern("/(b|f)$", |name| name.ends_with(['b', 'f'])),
    Name::Pattern("/^.{3,5}$", |name| (3..=5).contains(&name.len())),
    Name::Pattern("/^[^ap]", |name| !name.starts_with(['a', 'p'])),
];

/// An entry in a rule's list of databases or users.
#[derive(Clone, Copy)]
enum Name {
    Keyword(&'static str),
    Bare(&'static str),
    Quoted(&'static str),
    Group(&'static str),
    /// A regular expression, with a function that means the same. Before PostgreSQL 16 it is an ordinary name.
    Pattern(&'static str, fn(&str) -> bool),
}

#[derive(Clone, Copy)]
enum Address {
    All,
    AllIpv6,
    Prefix(Ipv4Addr, u32),
    Masked(Ipv4Addr, Ipv4Addr),
    /// `samehost` or `samenet`.
    Interface(&'static str),
    HostName(&'static str),
}

#[derive(Clone)]
struct Rule {
    kind: &'static str,
    databases: Vec<Name>,
    users: Vec<Name>,
    address: Address,
    /// With its options.
    method: &'static str,
}

#[derive(Clone)]
pub struct Rules {
    lines: Vec<Rule>,
    /// The server knows regular expressions.
    has_patterns: bool,
}

/// Whether a rule, or a part of it, applies to a login.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    No,
    /// Only the server can tell.
    Unknown,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Match {
        if matches { Match::Yes } else { Match::No }
    }
}

impl Rules {
    pub fn generate(dice: &mut Dice, catalog: &Catalog, has_patterns: bool) -> Rules {
        let mut lines = Vec::new();
        // A pooler's mistake shows best when the server does not check its logins again.
        if !dice.one_in(3) {
            lines.push(Rule::for_all(
                Address::Prefix(ROUTER, 32),
                dice.pick(&["trust", "trust", "md5"]),
            ));
        }
        for _ in 0..2 + dice.below(6) {
            lines.push(Rule::generate(dice, catalog));
        }
        if !dice.one_in(8) {
            lines.push(Rule::for_all(
                Address::All,
                dice.pick(&["md5", "md5", SCRAM, SCRAM, SCRAM, "trust"]),
            ));
        }
        Rules { lines, has_patterns }
    }

    pub fn changed(&self, dice: &mut Dice, catalog: &Catalog) -> Rules {
        let mut next = self.clone();
        let index = dice.below(next.lines.len());
        match dice.below(8) {
            0 => return Rules::generate(dice, catalog, self.has_patterns),
            1 => next.lines.insert(0, Rule::generate(dice, catalog)),
            2 => next.lines[index] = Rule::generate(dice, catalog),
            3 => next.lines.swap(0, index),
            _ => {}
        }
        next
    }

    /// Makes the first rule trust the router, and the last ask all other clients for SCRAM.
    pub fn trust_router_and_ask_others(&mut self) {
        self.lines[0] = Rule::for_all(Address::Prefix(ROUTER, 32), "trust");
        self.lines.pop();
        self.lines.push(Rule::for_all(Address::All, SCRAM));
    }

    /// The method that applies, or `None` if that depends on a host name, the server's interfaces, or what a regular
    /// expression makes of a name that is not ASCII.
    pub fn method(&self, catalog: &Catalog, login: &Login) -> Option<&'static str> {
        for rule in self.guarded() {
            match self.matches(&rule, catalog, login) {
                Match::No => {}
                Match::Unknown => return None,
                Match::Yes => return Some(rule.method),
            }
        }
        Some("reject")
    }

    /// The lines of the file. Only the router's address gets as far as a host name, because the server finds
    /// that in `/etc/hosts` and would ask DNS for the others.
    fn guarded(&self) -> impl Iterator<Item = Rule> {
        self.lines.iter().flat_map(|rule| {
            let is_named = matches!(rule.address, Address::HostName(_));
            let guard = is_named.then(|| Rule {
                address: ALL_BUT_THE_ROUTER,
                method: "md5",
                ..rule.clone()
            });
            guard.into_iter().chain([rule.clone()])
        })
    }

    fn matches(&self, rule: &Rule, catalog: &Catalog, login: &Login) -> Match {
        let user = truncated(&login.user);
        let entry = |entry: Name, name: &str| -> Match {
            match entry {
                Name::Keyword("all") => Match::Yes,
                Name::Keyword("sameuser") => (name == user).into(),
                Name::Keyword("samerole" | "samegroup") => catalog.is_member(user, name).into(),
                Name::Keyword(_) => Match::No,
                Name::Group(group) => catalog.is_member(user, group).into(),
                Name::Pattern(..) if self.has_patterns && !name.is_ascii() => Match::Unknown,
                Name::Pattern(_, accepts) if self.has_patterns => accepts(name).into(),
                Name::Bare(text) | Name::Quoted(text) | Name::Pattern(text, _) => {
                    (name == text).into()
                }
            }
        };
        let list = |list: &[Name], name: &str| {
            list.iter().map(|listed| entry(*listed, name)).fold(Match::No, Match::max)
        };
        let kind = Match::from(match rule.kind {
            "hostssl" => login.transport != Transport::Plain,
            "hostnossl" => login.transport == Transport::Plain,
            kind => kind != "hostgssenc",
        });
        kind.min(list(&rule.databases, truncated(&login.database)))
            .min(list(&rule.users, user))
            .min(rule.address.matches(login.source))
    }
}

impl Rule {
    fn for_all(address: Address, method: &'static str) -> Rule {
        let all = vec![Name::Keyword("all")];
        Rule { kind: "host", databases: all.clone(), users: all, address, method }
    }

    fn generate(dice: &mut Dice, catalog: &Catalog) -> Rule {
        let kind = match dice.below(12) {
            0..=2 => "hostssl",
            3 | 4 => "hostnossl",
            5 => dice.pick(&["hostgssenc", "hostnogssenc"]),
            _ => "host",
        };
        let method = if kind == "hostssl" && dice.one_in(3) {
            dice.pick(&[
                "cert",
                "trust clientcert=verify-ca",
                "scram-sha-256 clientcert=verify-full",
                "md5 clientname=DN",
            ])
        } else {
            dice.pick(&["reject", "reject", "trust", "trust", "md5", SCRAM, "password"])
        };
        let databases = (0..=dice.below(2)).map(|_| Name::of_database(dice)).collect();
        let users = (0..=dice.below(3)).map(|_| Name::of_user(dice, catalog)).collect();
        Rule { kind, databases, users, address: Address::generate(dice), method }
    }
}

impl Name {
    fn of_database(dice: &mut Dice) -> Name {
        match dice.below(12) {
            0..=3 => Name::Keyword("all"),
            4..=6 => Name::Keyword(dice.pick(&[
                "sameuser",
                "sameuser",
                "samerole",
                "samerole",
                "samegroup",
                "replication",
            ])),
            7 => Name::Quoted(dice.pick(&["all", "sameuser", "samerole"])),
            8 => dice.pick(&PATTERNS),
            9 => Name::Bare(dice.pick(&["postgres", "staff"])),
            _ => Name::Quoted(dice.pick(&DATABASES)),
        }
    }

    fn of_user(dice: &mut Dice, catalog: &Catalog) -> Name {
        let can_be_listed = |name: &&str| !name.starts_with('/') && !name.contains('\n');
        match dice.below(12) {
            0 | 1 => Name::Keyword("all"),
            2..=4 => Name::Group(dice.pick(&["staff", "staff", "alice", "all"])),
            5 => Name::Quoted(dice.pick(&["all", "+staff"])),
            6 | 7 => dice.pick(&PATTERNS),
            8 => Name::Bare(dice.pick(&["postgres", "alice", "Alice", "sameuser"])),
            _ => Name::Quoted(
                dice.pick(&Vec::from_iter(catalog.secrets.keys().copied().filter(can_be_listed))),
            ),
        }
    }

    fn text(&self) -> String {
        match *self {
            Name::Keyword(text) | Name::Bare(text) => text.to_owned(),
            Name::Quoted(text) | Name::Pattern(text, _) => quoted(text),
            Name::Group(group) => format!("+{group}"),
        }
    }
}

impl Address {
    fn generate(dice: &mut Dice) -> Address {
        match dice.below(16) {
            0..=3 => Address::All,
            4..=6 => ALL_BUT_THE_ROUTER,
            7 => Address::AllIpv6,
            8 => Address::Interface(dice.pick(&["samehost", "samenet"])),
            9 => Address::HostName(dice.pick(&["localhost", ".invalid", "\"all\""])),
            10 => Address::Masked(
                dice.pick(&SOURCES),
                dice.pick(&[[255, 255, 0, 0], [255, 0, 0, 255]]).into(),
            ),
            _ => Address::Prefix(dice.pick(&SOURCES), dice.pick(&[0, 16, 24, 25, 32])),
        }
    }

    fn matches(self, source: Ipv4Addr) -> Match {
        match self {
            Address::All => Match::Yes,
            Address::AllIpv6 => Match::No,
            Address::Prefix(network, bits) => {
                ((network.to_bits() ^ source.to_bits()).leading_zeros() >= bits).into()
            }
            Address::Masked(network, mask) => (network & mask == source & mask).into(),
            Address::Interface(_) | Address::HostName(_) => Match::Unknown,
        }
    }

    fn text(self) -> String {
        match self {
            Address::All => "all".to_owned(),
            Address::AllIpv6 => "::/0".to_owned(),
            Address::Prefix(network, bits) => format!("{network}/{bits}"),
            Address::Masked(network, mask) => format!("{network} {mask}"),
            Address::Interface(text) | Address::HostName(text) => text.to_owned(),
        }
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Rule { kind, databases, users, address, method } in self.guarded() {
            let [databases, users] = [databases, users]
                .map(|list| Vec::from_iter(list.iter().map(Name::text)).join(","));
            writeln!(out, "{kind} {databases} {users} {} {method}", address.text())?;
        }
        Ok(())
    }
}
