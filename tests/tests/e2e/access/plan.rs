//! What a seed stands for: a few rounds, each with a state of the servers and the logins to try in it. Pure.

use std::fmt;

use super::catalog::{Catalog, DATABASES, LONGEST_NAME};
use super::client::{CONSOLE, Login};
use super::dice::Dice;
use super::rules::{ROUTER, Rules, SCRAM, SOURCES};
use super::transport::Transport;

const ROUNDS: usize = 3;
const TRANSPORTS: [Transport; 8] = [
    Transport::Plain,
    Transport::Plain,
    Transport::Plain,
    Transport::Tls12Aes128,
    Transport::Tls12Aes256,
    Transport::Tls12ChaCha,
    Transport::Tls13,
    Transport::Tls13,
];

#[derive(Clone, Copy)]
pub struct TlsSettings {
    is_on: bool,
    is_forced: bool,
    version_min: &'static str,
    version_max: &'static str,
    ciphers: &'static str,
}

pub struct Round {
    pub catalog: Catalog,
    pub rules: Rules,
    /// The replicas' rules, if they are not the writer's.
    pub replica_rules: Option<Rules>,
    pub tls: TlsSettings,
    /// One login for each name, which is likely to work. The next round finds their pools warm, and tries them again.
    pub regulars: Vec<Login>,
    /// All that are to be tried.
    pub logins: Vec<Login>,
}

/// What a site allows.
#[derive(Clone, Copy)]
pub struct Scope {
    /// The servers know regular expressions in rules.
    pub has_patterns: bool,
    /// The replicas get rules of their own in the last round.
    pub rules_diverge: bool,
}

pub fn rounds(seed: u64, scope: Scope) -> Vec<Round> {
    let dice = &mut Dice::new(seed);
    let mut rounds: Vec<Round> = Vec::new();
    let mut catalog = Catalog::generate(dice);
    let mut rules = Rules::generate(dice, &catalog, scope.has_patterns);
    let mut tls = TlsSettings::generate(dice);
    for number in 1..=ROUNDS {
        let diverges = scope.rules_diverge && number == ROUNDS;
        let replica_rules = diverges.then(|| Rules::generate(dice, &catalog, scope.has_patterns));
        let mut round =
            Round { catalog, rules, replica_rules, tls, regulars: Vec::new(), logins: Vec::new() };
        while !round.has_usable_rules(dice) {
            round.rules = Rules::generate(dice, &round.catalog, scope.has_patterns);
        }
        // Chance alone too rarely gives a role without a secret, a SCRAM rule, and a server that relies on the pooler.
        if seed.is_multiple_of(3) {
            round.rules.trust_router_and_ask_others();
            if number == 2 {
                round.catalog.lock_out(dice);
            }
        }
        round.add_logins(dice, rounds.last());
        catalog = round.catalog.changed(dice);
        rules = round.rules.changed(dice, &catalog);
        if dice.one_in(3) || catalog.statements.is_empty() {
            tls = TlsSettings::generate(dice);
        }
        rounds.push(round);
    }
    rounds
}

impl TlsSettings {
    fn generate(dice: &mut Dice) -> TlsSettings {
        let is_on = !dice.one_in(6);
        let [version_min, version_max] =
            dice.pick(&[["TLSv1.2", ""], ["TLSv1.2", ""], ["TLSv1.3", ""], ["TLSv1.2", "TLSv1.2"]]);
        let ciphers = dice.pick(&[
            "HIGH:MEDIUM:+3DES:!aNULL",
            "ECDHE-ECDSA-AES256-GCM-SHA384",
            "HIGH:!AES128:!aNULL",
        ]);
        TlsSettings { is_on, is_forced: is_on && dice.one_in(4), version_min, version_max, ciphers }
    }

    /// Names and values, as `SHOW` has them.
    pub fn parameters(self) -> [[&'static str; 2]; 5] {
        let switch = |is_on| if is_on { "on" } else { "off" };
        [
            ["ssl", switch(self.is_on)],
            ["rds.force_ssl", switch(self.is_forced)],
            ["ssl_min_protocol_version", self.version_min],
            ["ssl_max_protocol_version", self.version_max],
            ["ssl_ciphers", self.ciphers],
        ]
    }

    /// A transport that these settings allow.
    fn allowed(self, dice: &mut Dice) -> Transport {
        if !self.is_on || !self.is_forced && dice.one_in(2) {
            Transport::Plain
        } else if self.version_max.is_empty() {
            Transport::Tls13
        } else {
            Transport::Tls12Aes256
        }
    }
}

impl Round {
    pub fn rules_of(&self, is_replica: bool) -> &Rules {
        self.replica_rules.as_ref().filter(|_| is_replica).unwrap_or(&self.rules)
    }

    /// Rules that reject nearly every client would waste the round.
    fn has_usable_rules(&self, dice: &mut Dice) -> bool {
        let names = self.catalog.secrets.keys();
        let likely = names.filter(|name| self.is_likely(&self.any_login(dice, name)));
        likely.count() * 3 >= self.catalog.secrets.len()
    }

    /// Whether the rules give both this client and the router one of the usual methods.
    fn is_likely(&self, login: &Login) -> bool {
        let methods =
            [login, &self.as_router(login)].map(|login| self.rules.method(&self.catalog, login));
        methods.iter().all(|method| matches!(*method, Some("trust" | "password" | "md5" | SCRAM)))
    }

    /// The login that a pooler makes at the server for this client.
    pub fn as_router(&self, login: &Login) -> Login {
        let transport = if self.tls.is_on { Transport::Tls13 } else { Transport::Plain };
        Login { source: ROUTER, transport, ..login.clone() }
    }

    fn add_logins(&mut self, dice: &mut Dice, previous: Option<&Round>) {
        for (name, secrets) in self.catalog.secrets.clone() {
            let regular = self.likely_login(dice, name);
            let warm =
                previous.and_then(|round| round.regulars.iter().find(|login| login.user == name));
            let warm = warm.unwrap_or(&regular);
            let bad = dice.pick(&[secrets.old_password, secrets.verifier, "wrong".to_owned()]);
            for password in [warm.password.clone(), String::new(), secrets.password, bad.clone()] {
                self.add(Login { password, ..warm.clone() });
            }
            self.add(regular.clone());
            self.add(Login { transport: dice.pick(&TRANSPORTS), ..regular.clone() });
            self.add(self.any_login(dice, name));
            self.add(Login { password: bad, ..self.any_login(dice, name) });
            // PgBouncer takes a missing secret for an empty password, but only under SCRAM.
            let asks_for_scram =
                |login: &Login| self.rules.method(&self.catalog, login) == Some(SCRAM);
            let under_scram = (0..8).map(|_| self.any_login(dice, name)).find(asks_for_scram);
            if let Some(login) = under_scram {
                self.add(Login { password: String::new(), ..login });
            }
            if name == LONGEST_NAME {
                self.add(Login { user: format!("{name}_and_more"), ..regular.clone() });
            }
            self.regulars.push(regular);
        }
        for database in
            [CONSOLE.to_owned(), "missing".to_owned(), format!("{LONGEST_NAME}_and_more")]
        {
            self.add(Login { database, ..dice.pick(&self.regulars) });
        }
        self.add(Login {
            user: "unknown".to_owned(),
            password: String::new(),
            ..dice.pick(&self.regulars)
        });
    }

    fn add(&mut self, login: Login) {
        if !self.logins.contains(&login) {
            self.logins.push(login);
        }
    }

    /// With the name's latest password.
    fn any_login(&self, dice: &mut Dice, name: &str) -> Login {
        let database =
            if DATABASES.contains(&name) && dice.one_in(3) { name } else { dice.pick(&DATABASES) };
        Login {
            user: name.to_owned(),
            database: database.to_owned(),
            password: self.catalog.secrets[name].password.clone(),
            source: dice.pick(&SOURCES),
            transport: self.tls.allowed(dice),
        }
    }

    fn likely_login(&self, dice: &mut Dice, name: &str) -> Login {
        let found = (0..8).map(|_| self.any_login(dice, name)).find(|login| self.is_likely(login));
        found.unwrap_or_else(|| self.any_login(dice, name))
    }
}

impl fmt::Display for Round {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for statement in &self.catalog.statements {
            writeln!(out, "{statement};")?;
        }
        writeln!(out, "# {}", self.tls.parameters().map(|pair| pair.join("=")).join(" "))?;
        write!(out, "{}", self.rules)?;
        self.replica_rules.iter().try_for_each(|rules| write!(out, "# On replicas:\n{rules}"))
    }
}
