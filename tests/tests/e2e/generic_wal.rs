//! Extensions' indexes, which use generic WAL, have the server's pages in storage and on replicas.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tests::cluster::connect_to;
use tests::following::{catch_up, is_ready, port_of};
use tests::hard::{column, lose_host, run, same, value};
use tests::{Cluster, Options, installed};

/// A table `t` with an extension's indexes.
struct Workload {
    /// Creates the table.
    create: &'static str,
    /// The columns of row `n` other than `n`.
    row: &'static str,
    indexes: &'static str,
    /// Each gives a column of integers, through an index.
    queries: &'static [&'static str],
}

/// A split of a page other than the root logs the new page as a delta against zeros.
const RUM: Workload = Workload {
    create: "create extension rum; create extension bloom; create table t(n int, words tsvector, k int)",
    row: "to_tsvector('simple', 'w' || md5(n::text) || ' common k' || n % 3), n % 50",
    indexes: "create index on t using rum (words);
        create index on t using rum (words rum_tsvector_addon_ops, n) with (attach = 'n', to = 'words');
        create index on t using bloom (k)",
    queries: &[
        "select count(*)::int from t where words @@ 'w:*'",
        "select n from t where words @@ 'common & k1' order by n <=> 1000 limit 1",
        "select count(*)::int from t where k = 7",
    ],
};

const VECTOR: Workload = Workload {
    create: "create extension vector; create extension bloom;
        create table t(n int, near vector(3), flat vector(3), k int)",
    row: "array[sin(n), cos(n), n % 17], array[sin(n), cos(n), n % 17], n % 50",
    indexes: "create index on t using hnsw (near vector_l2_ops) with (m = 4, ef_construction = 8);
        create index on t using ivfflat (flat vector_l2_ops) with (lists = 4);
        create index on t using bloom (k)",
    queries: &[
        "select n from t order by near <-> '[0.5,0.5,3]' limit 20",
        "select n from t order by flat <-> '[0.5,0.5,3]' limit 20",
        "select count(*)::int from t where k = 7",
    ],
};

impl Workload {
    fn insert(&self, client: &mut Client, first: u32, last: u32) -> Result<()> {
        let row = self.row;
        run(
            client,
            &format!("insert into t select n, {row} from generate_series({first}, {last}) n"),
        )
    }

    fn answers(&self, client: &mut Client) -> Result<Vec<Vec<i32>>> {
        run(client, "set jit = off; set enable_seqscan = off; set statement_timeout = '60s'")?;
        self.queries.iter().map(|query| column(client, query)).collect()
    }

    /// Indexes are built, grow, lose pages to a vacuum, and use those again.
    fn run(&self, mut options: Options) -> Result<()> {
        let own = ["--replicas=1", "--backup=off", "--set=autovacuum=off"];
        options.arguments.extend(own.map(str::to_owned));
        let cluster = Cluster::up(options)?;
        cluster.wait_until("the replica is ready", |status| is_ready(status, "replica-1"))?;
        // This session would end with the replica's server.
        let mut replica = connect_to(port_of(&cluster, "replica-1")?)?;
        let mut writer = cluster.connect()?;
        run(&mut writer, self.create)?;
        self.insert(&mut writer, 1, 200)?;
        run(&mut writer, self.indexes)?;
        self.insert(&mut writer, 201, 4000)?;
        run(&mut writer, "delete from t where n between 1200 and 3800; vacuum t; vacuum t")?;
        self.insert(&mut writer, 4001, 6000)?;
        let expected = self.answers(&mut writer)?;
        catch_up(&mut writer, &mut replica).context("the replica")?;
        same("answers on the replica", &self.answers(&mut replica)?, &expected)?;
        cluster.verify_volume()?;
        cluster.kill("replica-1", "KILL")?;

        // The writer's own crash recovery replays the same kind of record.
        self.insert(&mut writer, 6001, 7000)?;
        let expected = self.answers(&mut writer)?;
        let backend: i32 = value(&mut writer, "select pg_backend_pid()")?;
        let backend = rustix::process::Pid::from_raw(backend).context("a process id")?;
        rustix::process::kill_process(backend, rustix::process::Signal::KILL)?;
        let recovered = tests::cluster::systemd::eventually(|| {
            let log = fs::read_to_string(cluster.data_dir().join("instances/writer/postgres.log"))?;
            ensure!(
                log.contains("redo done") && !log.contains("PANIC"),
                "it has not replayed: {log}"
            );
            self.answers(&mut cluster.connect_when_ready()?)
        })?;
        same("answers after a crash", &recovered, &expected)?;
        cluster.verify_volume()?;
        same("answers on an empty disk", &self.answers(&mut lose_host(&cluster)?)?, &expected)
    }
}

#[test]
fn rum_and_bloom_indexes_have_the_servers_pages() -> Result<()> {
    if !installed::extension("rum") {
        return Ok(());
    }
    RUM.run(Options::default())
}

#[test]
fn vector_and_bloom_indexes_have_the_servers_pages_on_postgresql_18() -> Result<()> {
    if !installed::postgresql(18) {
        return Ok(());
    }
    VECTOR.run(crate::versions::options(18, &[])?)
}

mod full {
    use super::*;

    /// Every page is compared with storage's when it is evicted, and read from there again.
    fn evicting(mut options: Options) -> Options {
        options.environment.push(("SIXFOLD_EVICT_EVERYTHING".to_owned(), "true".to_owned()));
        options.arguments.push("--set=shared_buffers=1MB".to_owned());
        options
    }

    #[test]
    fn the_same_while_everything_is_evicted() -> Result<()> {
        if !installed::extension("rum") || !installed::postgresql(18) {
            return Ok(());
        }
        RUM.run(evicting(Options::default()))?;
        VECTOR.run(evicting(crate::versions::options(18, &[])?))
    }
}
