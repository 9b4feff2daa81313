//! A stock source with something of everything, commands that can be killed midway, and a stock server on an export.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, NoTls};
use tempfile::TempDir;
use tests::cluster::{PATIENCE, connect_to, sixfold_binary, wait_for_exit};
use tests::hard::{directory_for_postgres, run, value};
use tests::stock::unprivileged;
use tests::tools::pg_bin;
use tests::{Cluster, Ledger, Stock};

/// Of the role that imports; it needs percent-encoding.
pub const PASSWORD: &str = "s3cret";

const BEFORE: &str = "
    create role mover login replication password 's3cret/@' in role pg_read_all_settings;
    create extension amcheck;
    create table placed(id int primary key, text text) tablespace elsewhere;
    insert into placed select n, md5(n::text) from generate_series(1, 3000) n;
    create unlogged table scratch(id int primary key);
    insert into scratch values (1);
    create table dropped as select generate_series(1, 1000) id;
    create table marks(mark text);
    create table locked as select id, 0 n from generate_series(1, 2) id;
    begin; select from locked for key share; savepoint s; update locked set n = 1 where id = 1; commit;
    alter system set work_mem = '7MB';
    select pg_reload_conf();
    vacuum full pg_extension";

/// What reaches an import only through the WAL.
pub const LATER: &str = "
    drop table dropped;
    delete from placed where id > 2000;
    vacuum placed;
    create index on placed(text);
    vacuum full pg_class;
    begin; select from locked for key share; savepoint s; update locked set n = 2 where id = 2; commit;
    begin;
    insert into marks values ('prepared');
    prepare transaction 'open'";

/// Checks the effects of both scripts, once the prepared transaction is committed.
pub fn check_contents(client: &mut Client) -> Result<()> {
    let summary = "select concat_ws(' ', (select count(*) from placed where text = md5(id::text)), \
        (select count(*) from scratch), to_regclass('dropped'), (select string_agg(mark, ',') from marks), \
        current_setting('work_mem'), (select spcname from pg_tablespace t join pg_class on reltablespace = t.oid \
        where relname = 'placed'))";
    assert_eq!(value::<String>(client, summary)?, "2000 0 prepared 7MB elsewhere");
    // Only their multixacts tell that the old versions of these rows were updated.
    assert_eq!(value::<Vec<i32>>(client, "select array_agg(n order by id) from locked")?, [1, 2]);
    let indexes = "select bt_index_check(indexrelid, true) from pg_index \
        where indrelid::regclass::text in ('placed', 'scratch', 'ledger_a', 'ledger_b', 'pg_class')";
    Ok(client.batch_execute(indexes)?)
}

/// A stock server with the ledger's tables and [`BEFORE`].
pub struct Source {
    pub server: Option<Stock>,
    port: u16,
    pub dir: TempDir,
}

impl Source {
    pub fn start(settings: &[(&str, &str)]) -> Result<Source> {
        let dir = directory_for_postgres()?;
        // An automatic ANALYZE would count as a write at the cutover.
        let settings =
            [&[("autovacuum", "off"), ("max_prepared_transactions", "2")], settings].concat();
        let server = Stock::start(dir.path(), &settings)?;
        let (port, tablespace) = (server.port, dir.path().join("elsewhere"));
        tests::stock::directory_for_postgres(&tablespace)?;
        let rules = "host all,replication mover 127.0.0.1/32 scram-sha-256\nhost all,replication all 127.0.0.1/32 trust\n";
        fs::write(dir.path().join("data/pg_hba.conf"), rules)?;
        let mut client = connect_to(port)?;
        client.batch_execute(&format!(
            "create tablespace elsewhere location '{}'",
            tablespace.display()
        ))?;
        Ledger::create(&mut client)?;
        run(&mut client, BEFORE)?;
        Ok(Source { server: Some(server), port, dir })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("postgres://mover:{PASSWORD}%2F%40@127.0.0.1:{}", self.port)
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub fn slots(&self) -> Result<i64> {
        value(&mut connect_to(self.port)?, "select count(*) from pg_replication_slots")
    }
}

/// A command whose progress is watched. It is killed when dropped.
pub struct Running {
    child: Child,
    lines: Receiver<String>,
    said: String,
}

impl Running {
    pub fn start(cluster: &Cluster, arguments: &[&str]) -> Result<Running> {
        let mut command = Command::new(sixfold_binary());
        command.args(arguments).arg("--dir").arg(cluster.data_dir());
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let (stderr, (sender, lines)) = (child.stderr.take().context("piped")?, channel());
        std::thread::spawn(move || {
            BufReader::new(stderr)
                .lines()
                .map_while(Result::ok)
                .all(|line| sender.send(line).is_ok())
        });
        Ok(Running { child, lines, said: String::new() })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line with this text.
    pub fn wait_for(&mut self, text: &str) -> Result<()> {
        let begun = std::time::Instant::now();
        loop {
            let line = self.lines.recv_timeout(PATIENCE.saturating_sub(begun.elapsed()));
            let line =
                line.with_context(|| format!("the command did not say `{text}`:\n{}", self.said))?;
            self.said += &format!("{line}\n");
            if line.contains(text) {
                return Ok(());
            }
        }
    }

    pub fn kill_after(mut self, text: &str) -> Result<()> {
        self.wait_for(text)
    }

    /// Waits for its successful end, and returns what it said.
    pub fn finish(mut self) -> Result<String> {
        let status = wait_for_exit(&mut self.child, PATIENCE)?;
        self.said.extend(self.lines.iter().map(|line| line + "\n"));
        ensure!(status.success(), "the command ended with {status}:\n{}", self.said);
        Ok(std::mem::take(&mut self.said))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

/// A place for an export. A server that was started there is stopped when it is dropped.
pub struct Exported(TempDir);

impl Exported {
    pub fn new() -> Result<Exported> {
        directory_for_postgres().map(Exported)
    }

    pub fn path(&self) -> String {
        self.0.path().join("data").to_string_lossy().into_owned()
    }

    fn pg_ctl(&self) -> Result<Command> {
        let major = fs::read_to_string(Path::new(&self.path()).join("PG_VERSION"))?;
        let bin = if major.trim() == "15" {
            pg_bin()
        } else {
            tests::tools::pg_bin_of(major.trim().parse()?)?
        };
        let mut command = unprivileged(&bin.join("pg_ctl"))?;
        command.args(["-t", "180", "-D", &self.path()]).current_dir(self.0.path());
        command.stdout(File::options().create(true).append(true).open(self.0.path().join("log"))?);
        Ok(command)
    }

    /// Starts a stock server on the directory as it is, and connects through its socket.
    pub fn start(&self) -> Result<Client> {
        let options = format!("-c listen_addresses= -k {}", self.0.path().display());
        let status = self.pg_ctl()?.args(["start", "-o", &options]).status()?;
        ensure!(
            status.success(),
            "no server starts: {}",
            fs::read_to_string(self.0.path().join("log"))?
        );
        Ok(postgres::Config::new().host_path(self.0.path()).user("postgres").connect(NoTls)?)
    }
}

impl Drop for Exported {
    fn drop(&mut self) {
        if Path::new(&self.path()).join("postmaster.pid").exists()
            && let Ok(mut pg_ctl) = self.pg_ctl()
        {
            pg_ctl.args(["stop", "-m", "immediate"]).status().ok();
        }
    }
}
