//! The transactions, and the pgbench that runs them.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use super::plan::Run;
use super::{Arguments, data, pause};
use crate::system::pg_bin;

const TPCB: &str = r"\set a random(1, :rows)
\set b random(1, 200)
\set t random(1, 2000)
\set d random(-5000, 5000)
begin;
update accounts set balance = balance + :d where aid = :a;
select balance from accounts where aid = :a;
update tellers set balance = balance + :d where tid = :t;
update branches set balance = balance + :d where bid = :b;
insert into history values (:t, :b, :a, :d, now());
end;
";
const POINT_READ: &str = "select c from accounts where aid = :a;";
const RANDOM_TEXT: &str = "encode(sha512(float8send(random())), 'hex')";
/// Nine in ten keys of the mix are among the first tenth of the accounts.
const SKEWED_KEY: &str =
    "case when random(1, 10) > 1 then random(1, :rows / 10) else random(1, :rows) end";
const ACCOUNTS_PER_PAGE: u64 = 30;

#[derive(Clone, Copy, Debug)]
pub(super) enum Workload {
    Tpcb,
    /// Ten point reads, four reads of a hundred rows, two updates, a deletion and an insertion.
    Mix,
    Point,
}

impl Workload {
    fn script(self) -> String {
        match self {
            Workload::Tpcb => TPCB.to_owned(),
            Workload::Mix => mix(),
            Workload::Point => format!("\\set a random(1, :rows)\n{POINT_READ}\n"),
        }
    }

    /// Reads what a server that has run this for long would have cached. Linux keeps a page only if it is read twice.
    pub fn prewarming(self, arguments: &Arguments) -> String {
        let hot = match self {
            Workload::Mix => {
                let pages = data::rows(arguments) / 10 / ACCOUNTS_PER_PAGE;
                format!("'accounts', 'read', 'main', 0, {pages}")
            }
            Workload::Tpcb | Workload::Point => "'accounts_pkey', 'read'".to_owned(),
        };
        format!("select pg_prewarm({hot}) from generate_series(1, 2)")
    }
}

fn mix() -> String {
    let range = |columns: &str, order: &str| {
        format!(
            "\\set z :a + 99\nselect {columns} from accounts where aid between :a and :z {order};"
        )
    };
    let mut statements = vec![POINT_READ.to_owned(); 10];
    statements.extend([
        range("c", ""),
        range("sum(k)", ""),
        range("c", "order by c"),
        range("distinct c", "order by c"),
        "update accounts set k = k + 1 where aid = :a;".to_owned(),
        format!("update accounts set c = {RANDOM_TEXT} where aid = :a;"),
        format!(
            "\\set k {SKEWED_KEY}\ndelete from accounts where aid = :a;\n\
             insert into accounts values (:a, 0, :k, {RANDOM_TEXT}, '') on conflict do nothing;"
        ),
    ]);
    let with_key = |statement: &String| format!("\\set a {SKEWED_KEY}\n{statement}\n");
    format!("begin;\n{}end;\n", statements.iter().map(with_key).collect::<String>())
}

/// A transaction that has committed.
#[derive(Debug, PartialEq)]
pub(super) struct Transaction {
    /// Since the Unix epoch.
    pub end: Duration,
    pub latency: Duration,
}

impl Transaction {
    /// From a line of pgbench's log. A transaction that has failed has a word in place of its latency.
    fn parse(line: &str) -> Option<Transaction> {
        let field = |index: usize| line.split(' ').nth(index)?.parse::<u64>().ok();
        let end = Duration::from_secs(field(4)?) + Duration::from_micros(field(5)?);
        Some(Transaction { end, latency: Duration::from_micros(field(2)?) })
    }
}

/// A running pgbench, killed when dropped.
pub(super) struct Clients {
    pgbench: Child,
    dir: TempDir,
}

impl Clients {
    pub fn start(arguments: &Arguments, port: u16, run: Run, seconds: u32) -> Result<Clients> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("script"), run.case.workload().script())?;
        let mut command = Command::new(pg_bin().join("pgbench"));
        command
            .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port.to_string()])
            .args(["-n", "-M", "prepared", "--max-tries=5", "-f", "script", "-l"])
            .args(["-c", &arguments.clients.to_string(), "-T", &seconds.to_string()])
            .args(["-D", &format!("rows={}", data::rows(arguments)), "postgres"])
            .env("PGSSLMODE", "disable")
            .env("PGOPTIONS", format!("-c commit_delay={}", run.commit_delay))
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .stderr(File::create(dir.path().join("errors"))?);
        Ok(Clients { pgbench: command.spawn().context("cannot start pgbench")?, dir })
    }

    /// Waits for its end, and returns its transactions.
    pub fn finish(mut self) -> Result<Vec<Transaction>> {
        while self.pgbench.try_wait()?.is_none() {
            pause(Duration::from_millis(50))?;
        }
        let read = |name: &str| fs::read_to_string(self.dir.path().join(name));
        ensure!(self.pgbench.wait()?.success(), "pgbench has failed: {}", read("errors")?);
        let log = read(&format!("pgbench_log.{}", self.pgbench.id()))?;
        Ok(log.lines().filter_map(Transaction::parse).collect())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.pgbench.kill().and_then(|()| self.pgbench.wait()).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transactions_that_have_committed_are_read_from_the_log() {
        let expected = Transaction {
            end: Duration::from_micros(1_700_000_000_000_250),
            latency: Duration::from_micros(4200),
        };
        assert_eq!(Transaction::parse("3 17 4200 0 1700000000 250 1"), Some(expected));
        assert_eq!(Transaction::parse("3 18 failed 0 1700000000 900 4"), None);
    }
}
