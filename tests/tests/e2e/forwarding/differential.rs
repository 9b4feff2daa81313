//! Seeded random sessions, each run on the writer and on a forwarding replica in databases of their own. Every reply
//! and the final data must be the same. `SIXFOLD_TEST_SEED` repeats one.

use anyhow::{Context as _, Result, ensure};
use pgwire::frames::message;
use tests::cluster::rounds;

use super::pair::{Pair, hidden};
use super::raw::{Raw, execute, parse, query, sync};

const STEPS: usize = 80;
const DATABASES: [&str; 2] = ["direct", "forwarded"];
const NAMES: &[&str] = &["", "a", "b"];

/// They can run anywhere in a read-only transaction on a replica.
const READS: &[&str] = &[
    "select count(*) from log",
    "select tenant, body from docs order by 1, 2",
    "select * from prices order by 1",
    "select current_user, current_setting('app.tenant', true), current_setting('timezone')",
    "show app.region",
    "select current_setting('plpgsql.check_asserts', true)",
    "select n from generate_series(1, 3) n",
    "select 1 / (count(*) - count(*)) from log",
];
const SETTINGS: &[&str] = &[
    "select set_config('app.tenant', 'a', false)",
    "select set_config('role', 'low', false)",
    "select set_config('role', 'none', false)",
    "select set_tenant('b')",
    "set app.tenant = 'c'",
    "set local app.tenant = 'd'",
    "set time zone 'Asia/Tokyo'",
    "set role low",
    "reset role",
    "reset all",
];
const WRITES: &[&str] = &[
    "insert into log values ('plain')",
    "insert into docs (body) values ('text') returning tenant",
    "insert into admin_only default values returning author",
    "select log_quickly()",
    "select log_if_writable()",
    "select nextval('numbers')",
    "select last_value from numbers",
    "table volatile",
    "select name from pg_prepared_statements where name in ('by_sql', 'insert')",
    "select count(*) from pg_locks where locktype = 'advisory' and database = \
     (select oid from pg_database where datname = current_database())",
    "deallocate a",
    "deallocate all",
    "call become('low')",
];
/// They make or use what pins a session.
const STATE: &[&str] = &[
    "create temp table scratch as select 1",
    "table scratch",
    "select pg_advisory_lock(1)",
    "select pg_advisory_unlock(1)",
    "prepare by_sql as select 2",
    "execute by_sql",
    "declare held cursor with hold for select 3",
    "fetch held",
];
const CONTROL: &[&str] =
    &["begin", "commit", "commit", "rollback", "savepoint s", "rollback to s", "discard all", ""];
/// What another session does meanwhile.
const CHANGES: &[&str] = &[
    "alter table prices alter price type real",
    "alter table prices alter price type int",
    "alter table prices add if not exists extra int",
    "alter table prices drop if exists extra",
    "alter role app set app.region = 'late'",
    "alter role app set timezone = 'Europe/Oslo'",
    "alter role app reset all",
];
const FINAL_DATA: &str = "select * from log order by 1, 2; select * from docs order by 1, 2; \
    select * from prices order by 1; select * from admin_only order by 1; select last_value from numbers";

/// `SplitMix64`.
struct Generator(u64);

/// In words, and in bytes.
type Request = (String, Vec<u8>);

/// The type of its parameter is that of a column which other sessions change.
fn parse_insert() -> Request {
    (
        "parse insert".to_owned(),
        [parse("insert", "insert into prices values ($1)"), sync()].concat(),
    )
}

fn execute_insert() -> Request {
    ("execute insert".to_owned(), [execute("insert", Some(5), 0), sync()].concat())
}

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) as usize % bound
    }

    fn pick(&mut self, from: &[&'static str]) -> &'static str {
        from[self.below(from.len())]
    }

    /// A statement; in words, and as it is sent.
    fn statement(&mut self) -> (String, String) {
        let sql = match self.below(40) {
            0..14 => self.pick(READS),
            14..23 => self.pick(SETTINGS),
            23..33 => self.pick(WRITES),
            33 => self.pick(STATE),
            _ => {
                let sql = self.pick(CONTROL);
                return (sql.to_owned(), sql.to_owned());
            }
        };
        match self.pick(&["run", "try", "", "", "", ""]) {
            // A function does not find a statement that DDL has made invalid, which the manual lists as a limit.
            function if function.is_empty() || sql == "deallocate a" => {
                (sql.to_owned(), sql.to_owned())
            }
            function => (format!("{function}({sql})"), hidden(function, sql)),
        }
    }

    /// Messages of the extended protocol.
    fn extended(&mut self) -> Request {
        let (name, (words, sql), rows) = (self.pick(NAMES), self.statement(), self.below(2) as u32);
        match self.below(12) {
            0..2 => (format!("parse {name} <{words}>"), parse(name, &sql)),
            2..5 => (format!("execute {name} limit {rows}"), execute(name, None, rows)),
            5 => (format!("close {name}"), message(b'C', &[b"S", name.as_bytes(), b"\0"])),
            6 => ("execute insert".to_owned(), execute("insert", Some(5), 0)),
            _ => (
                format!("<{words}> limit {rows}"),
                [parse("", &sql), execute("", None, rows)].concat(),
            ),
        }
    }

    fn request(&mut self) -> Request {
        let count = 1 + self.below(4) / 3 + self.below(8) / 7;
        if self.below(2) == 0 {
            let (words, texts): (Vec<_>, Vec<_>) = (0..count).map(|_| self.statement()).unzip();
            return (format!("query <{}>", words.join("; ")), query(&texts.join("; ")));
        }
        let (words, bytes): (Vec<_>, Vec<_>) = (0..count).map(|_| self.extended()).unzip();
        (words.join(", "), [bytes.concat(), sync()].concat())
    }

    /// Requests that are sent without waiting for replies.
    fn pipeline(&mut self) -> Vec<Request> {
        let simple = |sql: &str| (format!("query <{sql}>"), query(sql));
        match self.below(16) {
            0 => {
                let (words, first) = self.statement();
                let (read, end) = (self.pick(READS), self.pick(&["commit", "rollback"]));
                vec![simple("begin read only"), (words, query(&first)), simple(read), simple(end)]
            }
            1 => vec![parse_insert()],
            2..5 => (0..2 + self.below(3)).map(|_| self.request()).collect(),
            _ => vec![self.request()],
        }
    }
}

/// The same session twice, and what it has done so far.
struct Twins {
    sessions: [Raw; 2],
    history: Vec<String>,
    is_idle: bool,
}

impl Twins {
    fn compare(&mut self, requests: Vec<Request>) -> Result<()> {
        let (words, bytes): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let [wanted, got] =
            self.sessions.each_mut().map(|session| session.exchange(&bytes.concat(), bytes.len()));
        let (wanted, got) = (wanted?, got.unwrap_or_else(|error| error.to_string()));
        self.history.push(format!("{}\n    {wanted}", words.join(" | ")));
        self.is_idle = wanted.ends_with("Z(I)");
        ensure!(got == wanted, "{}\nbut the replica said\n    {got}", self.history.join("\n"));
        Ok(())
    }

    /// A pinned session would end with its connection to the writer.
    fn is_pinned(&mut self) -> Result<bool> {
        let ask = |session: &mut Raw| session.rows(&query("select pg_is_in_recovery()"));
        self.history.push("query <select pg_is_in_recovery()>".to_owned());
        let [direct, forwarded] = self.sessions.each_mut().map(ask);
        Ok(direct? == forwarded?)
    }
}

fn run(pair: &mut Pair, owners: &mut [Raw; 2], seed: u64) -> Result<()> {
    let mut change = |pair: &mut Pair, sql: &str| {
        owners.iter_mut().try_for_each(|owner| owner.script(&[(sql, "")]))?;
        pair.catch_up()
    };
    change(pair, "alter role app reset all; alter role app set app.region = 'first'")?;
    change(pair, include_str!("schema.sql"))?;
    let connect = |port, database| {
        Raw::connect(
            port,
            &[("user", "app"), ("database", database), ("application_name", database)],
        )
    };
    let sessions = [connect(pair.writer, DATABASES[0])?, connect(pair.replica, DATABASES[1])?];
    let mut twins = Twins { sessions, history: Vec::new(), is_idle: true };
    let mut generator = Generator(seed);
    twins.compare(vec![parse_insert()])?;
    for _ in 0..STEPS {
        match generator.below(16) {
            0 if twins.is_idle => {
                let sql = generator.pick(CHANGES);
                twins.history.push(format!("meanwhile <{sql}>"));
                change(pair, sql)?;
            }
            1 if twins.is_idle && !twins.is_pinned()? => {
                pair.disconnect()?;
                twins.history.push("the writer's connection is lost".to_owned());
                twins.is_pinned()?;
                if generator.below(2) == 0 {
                    twins.compare(vec![execute_insert()])?;
                }
            }
            _ => twins.compare(generator.pipeline())?,
        }
    }
    twins.compare(["commit", "discard all"].map(|sql| (sql.to_owned(), query(sql))).into())?;
    let [wanted, got] = owners.each_mut().map(|owner| owner.rows(&query(FINAL_DATA)));
    let (wanted, got) = (wanted?, got?);
    ensure!(got == wanted, "{}\nleft\n    {got}\nnot\n    {wanted}", twins.history.join("\n"));
    Ok(())
}

#[test]
fn random_sessions_get_the_writers_replies_and_leave_its_data() -> Result<()> {
    let mut pair = Pair::take()?;
    let mut owner = |database: &str| {
        pair.admin.batch_execute(&format!("create database {database}"))?;
        Raw::connect(pair.writer, &[("user", "postgres"), ("database", database)])
    };
    let mut owners = [owner(DATABASES[0])?, owner(DATABASES[1])?];
    let chosen = std::env::var("SIXFOLD_TEST_SEED").ok().map(|seed| seed.parse()).transpose()?;
    let seeds = chosen.map_or(0..rounds(8, 300), |seed: u64| seed..seed + 1);
    let mut failures = Vec::new();
    for seed in seeds {
        failures.extend(run(&mut pair, &mut owners, seed).context(format!("seed {seed}")).err());
    }
    let reports: Vec<_> = failures.iter().map(|failure| format!("{failure:#}")).collect();
    ensure!(failures.is_empty(), "{}\n\n{} seeds failed", reports.join("\n\n"), failures.len());
    Ok(())
}
