//! Random roles, and random changes of them and of the databases, with the SQL that makes each.

use std::collections::BTreeMap;
use std::time::Duration;

use super::client::NAME_BYTES_MAX;
use super::dice::Dice;
use super::scram;

pub const LONGEST_NAME: &str = "a_name_of_sixty_three_bytes_which_is_the_most_that_a_server_has";
const _: () = assert!(LONGEST_NAME.len() == NAME_BYTES_MAX);
/// Each shares its name with a role, for `sameuser` and `samerole`. A new cluster has the first.
pub const DATABASES: [&str; 5] = ["postgres", "staff", "all", "é \"b\", c", LONGEST_NAME];
/// How long a password lasts that is to expire by the clock alone.
pub const EXPIRES_AFTER: Duration = Duration::from_secs(1);
const PLAIN_NAMES: [&str; 3] = ["staff", "alice", "bob"];
const ODD_NAMES: [&str; 14] = [
    "all",
    "+staff",
    "é \"b\", c",
    LONGEST_NAME,
    "Alice",
    "/^a",
    "pgbouncer",
    "sameuser",
    "@list",
    "a#b",
    "o'neil\\b",
    "line\nbreak",
    "\"bob\"",
    " bob",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    Scram,
    Md5,
}

#[derive(Clone, Default)]
pub struct Role {
    /// It stays the same when the role is renamed.
    pub id: usize,
    pub name: &'static str,
    pub can_login: bool,
    /// The kind of its verifier, if it has one.
    pub hash: Option<Hash>,
    pub is_expired: bool,
    /// These have lower ids, which rules out cycles.
    groups: Vec<usize>,
}

/// What a client remembers for a name, even after its role or its password is gone.
#[derive(Clone, Default)]
pub struct Secrets {
    pub password: String,
    pub old_password: String,
    pub verifier: String,
}

#[derive(Clone, Default)]
pub struct Catalog {
    /// The first is `postgres`, a superuser without a password, which is never changed.
    roles: Vec<Role>,
    last_id: usize,
    /// For every name that a role has had.
    pub secrets: BTreeMap<&'static str, Secrets>,
    /// The statements that lead here from the previous round.
    pub statements: Vec<String>,
    /// One of them takes effect only after [`EXPIRES_AFTER`].
    pub awaits_expiry: bool,
}

/// The same in SQL and in `pg_hba.conf`.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub fn all_databases() -> String {
    DATABASES.map(quoted).join(", ")
}

impl Catalog {
    pub fn generate(dice: &mut Dice) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.roles.push(Role { name: "postgres", can_login: true, ..Role::default() });
        catalog.secrets.insert("postgres", Secrets::default());
        for name in PLAIN_NAMES {
            catalog.create(dice, name);
        }
        for _ in 0..3 {
            let name = catalog.unused_name(dice);
            catalog.create(dice, name);
        }
        catalog.change_role(dice);
        catalog
    }

    /// The next round's.
    pub fn changed(&self, dice: &mut Dice) -> Catalog {
        let mut next = Catalog { statements: Vec::new(), awaits_expiry: false, ..self.clone() };
        // A change that comes alone cannot profit from a refresh that another has caused.
        for _ in 0..dice.pick(&[0, 1, 3, 4, 5, 6]) {
            if dice.one_in(5) { next.change_database(dice) } else { next.change_role(dice) }
        }
        next
    }

    /// Takes the login from one role, and the password from one.
    pub fn lock_out(&mut self, dice: &mut Dice) {
        let locked = self.any_role(dice);
        self.roles[locked].can_login = false;
        self.alter(locked, "nologin");
        let cleared = self.any_role(dice);
        self.roles[cleared].hash = None;
        self.alter(cleared, "password null");
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.iter().find(|role| role.name == name)
    }

    /// Directly, through other groups, or by being that role.
    pub fn is_member(&self, name: &str, group: &str) -> bool {
        self.role(name).is_some_and(|role| {
            let mut parents = self.roles.iter().filter(|other| role.groups.contains(&other.id));
            name == group || parents.any(|parent| self.is_member(parent.name, group))
        })
    }

    fn unused_name(&self, dice: &mut Dice) -> &'static str {
        let names = PLAIN_NAMES.into_iter().chain(ODD_NAMES);
        dice.pick(&Vec::from_iter(names.filter(|name| self.role(name).is_none())))
    }

    /// The index of a role other than `postgres`.
    fn any_role(&self, dice: &mut Dice) -> usize {
        1 + dice.below(self.roles.len() - 1)
    }

    fn create(&mut self, dice: &mut Dice, name: &'static str) {
        let index = self.roles.len();
        self.last_id += 1;
        self.roles.push(Role { id: self.last_id, name, can_login: true, ..Role::default() });
        self.secrets.entry(name).or_default();
        let attribute = dice.pick(&["inherit", "inherit", "inherit", "noinherit", "superuser"]);
        self.statements.push(format!("create role {} login {attribute}", quoted(name)));
        if !dice.one_in(10) {
            self.set_password(dice, index);
        }
        if dice.one_in(2) {
            self.toggle_membership(dice, index);
        }
    }

    fn alter(&mut self, index: usize, clause: &str) {
        self.statements.push(format!("alter role {} {clause}", quoted(self.roles[index].name)));
    }

    fn change_role(&mut self, dice: &mut Dice) {
        let index = self.any_role(dice);
        let name = self.roles[index].name;
        match dice.below(15) {
            0..=2 => self.set_password(dice, index),
            3 => {
                self.roles[index].hash = None;
                self.alter(index, "password null");
            }
            4 | 5 => {
                self.roles[index].can_login ^= true;
                self.alter(index, if self.roles[index].can_login { "login" } else { "nologin" });
            }
            6 | 7 => self.toggle_expiry(dice, index),
            // A limit that could be reached would make a login depend on the others.
            8 => self.alter(index, &format!("connection limit {}", dice.pick(&[0, 0, 80]))),
            9 => self.alter(index, dice.pick(&["superuser", "nosuperuser"])),
            10 | 11 => self.toggle_membership(dice, index),
            _ => {
                if dice.one_in(2) {
                    self.rename(dice, index)
                } else {
                    self.remove(index)
                }
                if dice.one_in(2) || self.roles.len() < 4 {
                    self.create(dice, name);
                }
            }
        }
    }

    fn set_password(&mut self, dice: &mut Dice, index: usize) {
        let role = &mut self.roles[index];
        let secrets = self.secrets.entry(role.name).or_default();
        // Sometimes only the verifier changes.
        if secrets.password.is_empty() || !dice.one_in(5) {
            let password = format!("secret-{}", dice.below(1_000_000));
            secrets.old_password = std::mem::replace(&mut secrets.password, password);
        }
        let hash = dice.pick(&[Hash::Scram, Hash::Scram, Hash::Md5]);
        role.hash = Some(hash);
        secrets.verifier = match hash {
            Hash::Scram => scram::verifier(&secrets.password, &dice.below(1 << 30).to_be_bytes()),
            Hash::Md5 => postgres_protocol::password::md5(secrets.password.as_bytes(), role.name),
        };
        let clause = format!("password '{}'", secrets.verifier);
        self.alter(index, &clause);
    }

    fn toggle_expiry(&mut self, dice: &mut Dice, index: usize) {
        self.roles[index].is_expired ^= true;
        if !self.roles[index].is_expired {
            self.alter(index, "valid until 'infinity'");
        } else if dice.one_in(3) {
            self.awaits_expiry = true;
            self.statements.push(format!(
                "do $$ begin execute format('alter role %I valid until %L', $name${}$name$, now() + '{} ms'); end $$",
                self.roles[index].name,
                EXPIRES_AFTER.as_millis()
            ));
        } else {
            self.alter(index, dice.pick(&["valid until '2020-01-01'", "valid until '-infinity'"]));
        }
    }

    fn toggle_membership(&mut self, dice: &mut Dice, index: usize) {
        if index == 1 {
            return;
        }
        let group = if dice.one_in(2) { 1 } else { 1 + dice.below(index - 1) };
        let group = self.roles[group].clone();
        let role = &mut self.roles[index];
        if role.groups.contains(&group.id) {
            role.groups.retain(|id| *id != group.id);
            self.statements.push(format!(
                "revoke {} from {}",
                quoted(group.name),
                quoted(role.name)
            ));
        } else {
            role.groups.push(group.id);
            self.statements.push(format!("grant {} to {}", quoted(group.name), quoted(role.name)));
        }
    }

    fn rename(&mut self, dice: &mut Dice, index: usize) {
        let name = self.unused_name(dice);
        self.alter(index, &format!("rename to {}", quoted(name)));
        let role = &mut self.roles[index];
        self.secrets.insert(name, self.secrets[role.name].clone());
        role.name = name;
        // The name is an MD5 verifier's salt, so the server clears that.
        role.hash = role.hash.filter(|hash| *hash == Hash::Scram);
    }

    fn remove(&mut self, index: usize) {
        let name = quoted(self.roles.remove(index).name);
        self.statements.push(format!("revoke all on database {} from {name}", all_databases()));
        self.statements.push(format!("drop role {name}"));
    }

    fn change_database(&mut self, dice: &mut Dice) {
        let database = quoted(dice.pick(&DATABASES[1..]));
        let role = quoted(self.roles[self.any_role(dice)].name);
        self.statements.push(match dice.below(4) {
            0 => format!("alter database {database} allow_connections false"),
            1 => format!("alter database {database} connection limit 0"),
            _ => format!("revoke connect on database {database} from public; grant connect on database {database} to {role}"),
        });
    }
}
