//! Puts a round's roles, rules and settings in force on a writer and its replicas, through their Unix sockets.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, Config, NoTls};
use serde_json::Value;
use tests::cluster::PATIENCE;
use tests::hard::value;

use super::catalog::{DATABASES, EXPIRES_AFTER, all_databases, quoted};
use super::plan::Round;
use super::rules::Rules;

pub struct Server {
    /// PostgreSQL's own port.
    pub address: SocketAddr,
    is_replica: bool,
    pgdata: PathBuf,
    config: Config,
    admin: Client,
}

pub struct Servers {
    /// The writer comes first.
    pub all: Vec<Server>,
    pub major: i32,
    /// Roles with a higher OID are the test's.
    last_given_role: u32,
}

/// The data directories of the running instances of a development cluster, or of one of its regions.
pub fn data_directories(dir: &Path) -> Result<Vec<PathBuf>> {
    let saved: Value = fs::read_to_string(dir.join("dev.json"))?.parse()?;
    let instances = dir.join(saved["instances"].as_str().context("the instances' directory")?);
    let all = fs::read_dir(instances)?.flatten().map(|entry| entry.path().join("pgdata"));
    Ok(all.filter(|pgdata| pgdata.join("postmaster.pid").exists()).collect())
}

impl Server {
    fn open(pgdata: &Path) -> Result<Server> {
        let lock_file = fs::read_to_string(pgdata.join("postmaster.pid"))?;
        let lines = Vec::from_iter(lock_file.lines().skip(3));
        let [port, sockets, host] =
            lines.first_chunk::<3>().context("postmaster.pid is incomplete")?;
        let address = SocketAddr::new(host.parse()?, port.parse()?);
        let mut config = Config::new();
        config.host_path(pgdata.join(sockets)).port(address.port()).user("postgres");
        // Green is read-only by default, and refuses commits that are not made on purpose.
        config.options("-c default_transaction_read_only=off -c sixfold.allow_changes=on");
        let mut admin = config.connect(NoTls)?;
        let is_replica = value(&mut admin, "select pg_is_in_recovery()")?;
        Ok(Server { address, is_replica, pgdata: pgdata.to_owned(), config, admin })
    }

    /// Replaces the rules for TCP, and returns whether they have changed. Declared rules could express only some of them.
    fn write_rules(&self, rules: &Rules) -> Result<bool> {
        let path = self.pgdata.join("pg_hba.conf");
        let old = fs::read_to_string(&path)?;
        let local: String =
            old.split_inclusive('\n').filter(|line| line.starts_with("local")).collect();
        let new = format!("{local}{rules}");
        if new == old {
            return Ok(false);
        }
        let draft = path.with_extension("draft");
        let owner = fs::metadata(&path)?;
        fs::write(&draft, new)?;
        chown(&draft, Some(owner.uid()), Some(owner.gid()))?;
        fs::rename(draft, path)?;
        Ok(true)
    }

    fn reload(&mut self) -> Result<()> {
        let asked: String = value(&mut self.admin, "select now()::text, pg_reload_conf()")?;
        self.wait_until(&format!("pg_conf_load_time() > '{asked}'"), PATIENCE)
    }

    pub fn wait_until(&mut self, condition: &str, patience: Duration) -> Result<()> {
        let begun = Instant::now();
        while !value::<bool>(&mut self.admin, &format!("select {condition}"))? {
            ensure!(
                begun.elapsed() < patience,
                "{} waited in vain until {condition}",
                self.pgdata.display()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

impl Servers {
    /// Creates the test's databases.
    pub fn prepare(directories: &[PathBuf]) -> Result<Servers> {
        let mut all =
            directories.iter().map(|pgdata| Server::open(pgdata)).collect::<Result<Vec<_>>>()?;
        all.sort_by_key(|server| server.is_replica);
        ensure!(
            all.len() == 2 && all[1].is_replica,
            "expected a writer and a replica in {directories:?}"
        );
        let Server { admin, config, .. } = &mut all[0];
        for name in &DATABASES[1..] {
            admin.batch_execute(&format!("create database {} template template0", quoted(name)))?;
        }
        for name in DATABASES {
            let mut session = config.clone().dbname(name).connect(NoTls)?;
            session.batch_execute("create table visits(); grant all on visits to public")?;
        }
        admin.batch_execute("create table rounds as select 0 as applied")?;
        let major = value(admin, "select current_setting('server_version_num')::int / 10000")?;
        let last_given_role = value(admin, "select max(oid) from pg_roles")?;
        for server in &mut all {
            server
                .wait_until("exists (select from pg_class where relname = 'rounds')", PATIENCE)?;
        }
        Ok(Servers { all, major, last_given_role })
    }

    /// Takes back what an earlier seed has done to roles and databases.
    pub fn reset(&mut self) -> Result<()> {
        let admin = &mut self.all[0].admin;
        let databases = all_databases();
        let mut statements = vec![format!("grant connect on database {databases} to public")];
        for row in
            admin.query("select rolname from pg_roles where oid > $1", &[&self.last_given_role])?
        {
            let role = quoted(row.get(0));
            statements
                .push(format!("revoke all on database {databases} from {role}; drop role {role}"));
        }
        for name in DATABASES.map(quoted) {
            statements
                .push(format!("alter database {name} allow_connections true connection limit -1"));
        }
        Ok(admin.batch_execute(&statements.join(";"))?)
    }

    /// Returns when every server judges new logins by this round's state. A server reloads only if it has to.
    pub fn apply(&mut self, round: &Round) -> Result<()> {
        let admin = &mut self.all[0].admin;
        let mut conditions = Vec::new();
        for [name, wanted] in round.tls.parameters() {
            if value::<String>(admin, &format!("show {name}"))? != wanted {
                admin.batch_execute(&format!("alter system set {name} = '{wanted}'"))?;
                conditions.push(format!("current_setting('{name}') = '{wanted}'"));
            }
        }
        let settings_changed = !conditions.is_empty();
        admin.batch_execute(&round.catalog.statements.join(";"))?;
        let committed = Instant::now();
        let applied: i32 =
            value(admin, "update rounds set applied = applied + 1 returning applied")?;
        conditions.push(format!("(table rounds) = {applied}"));
        for server in &mut self.all {
            let rules_changed = server.write_rules(round.rules_of(server.is_replica))?;
            // A replica's daemon brings it the settings, and has it reload.
            if rules_changed || settings_changed && !server.is_replica {
                server.reload()?;
            }
            server.wait_until(&conditions.join(" and "), PATIENCE)?;
            // The postmaster signals its sessions first, but accepts a new one only when it has loaded everything.
            server.config.connect(NoTls)?;
        }
        if round.catalog.awaits_expiry {
            std::thread::sleep(EXPIRES_AFTER.saturating_sub(committed.elapsed()));
        }
        Ok(())
    }
}
