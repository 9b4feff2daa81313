//! Real WAL of bulk jobs and TPC-B, from a stock server. The `ship` example uses this file too.

#[expect(dead_code, reason = "pgwal's tests use the rest")]
#[path = "../../../../pgwal/tests/it/server/mod.rs"]
mod server;

use std::fs;
use std::path::{Path, PathBuf};

use compute::ingest::wal_tail::WalTail;
use pgwal::ControlFile;
use pgwal::layout::{page, record, segment_name};
use types::{Lsn, Span, Timeline};

use self::server::Server;

/// The jobs, in the order in which they run. `varied` has a record of nearly every kind.
pub const JOBS: [&str; 5] = ["copy", "insert", "update", "tpcb", "varied"];
const SEGMENT: u32 = 1 << 20;
/// Has each job's first position, and the end of the last.
const MARKS: &str = "marks.json";
const SETTINGS: &str = "wal_keep_size='1GB'
max_prepared_transactions=10
autovacuum=off
full_page_writes=off
allow_in_place_tablespaces=on";

/// A directory with a server's `pg_control` and `pg_wal`.
pub struct Recording {
    dir: PathBuf,
    control: ControlFile,
    marks: Vec<u64>,
}

impl Recording {
    /// Opens the recording in `dir`, and makes it first if there is none. `None` without PostgreSQL.
    pub fn of(dir: &Path, rows: u32) -> Option<Recording> {
        if !dir.join(MARKS).exists() {
            record_jobs(dir, rows)?;
        }
        let read = |name| fs::read(dir.join(name)).expect("it was recorded");
        let control = ControlFile::decode_any(&read("pg_control")).expect("it is intact");
        let marks = serde_json::from_slice(&read(MARKS)).expect("positions");
        Some(Recording { dir: dir.to_owned(), control, marks })
    }

    /// The record before a job, a reader that follows it, and the job's end.
    pub fn job(&self, index: usize) -> (Span, WalTail, Lsn) {
        let (start, end) = (Lsn(self.marks[index]), Lsn(self.marks[index + 1]));
        let name = segment_name(Timeline(1), start.0 / u64::from(SEGMENT), SEGMENT);
        let segment = fs::read(self.dir.join("pg_wal").join(name)).expect("it was recorded");
        let link = segment[page::LONG_SIZE + record::PREV..].first_chunk().expect("a header");
        let prev = Lsn(u64::from_le_bytes(*link));
        let system_id = self.control.system_id;
        let tail = WalTail::new(&self.dir, Timeline(1), SEGMENT, system_id, prev, start);
        (Span { start: prev, end: start }, tail.dialect(self.control.dialect()), end)
    }
}

fn record_jobs(dir: &Path, rows: u32) -> Option<()> {
    let server = Server::init(SETTINGS)?;
    server.start();
    let pgbench = |options: &[&str]| {
        let mut command = server.program("pgbench");
        command.arg("-h").arg(server.data().join("..")).args(["-U", "postgres"]).args(options);
        let output = command.arg("postgres").output().expect("pgbench can be started");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    let mut marks = Vec::new();
    let mut mark = || {
        let end = server.sql("CHECKPOINT; SELECT pg_switch_wal() - '0/0'");
        let end: u64 = end.trim().parse().expect("a position");
        marks.push(end.next_multiple_of(SEGMENT.into()));
    };
    mark();
    pgbench(&["-i", "-q", "-s", "1"]);
    server.sql("CREATE TABLE bulk (id bigint PRIMARY KEY, n int, note text)");
    mark();
    server.sql(&format!(
        "INSERT INTO bulk SELECT g, g, md5(g::text) FROM generate_series(1, {rows}) g"
    ));
    mark();
    server.sql("UPDATE bulk SET n = n + 1");
    mark();
    pgbench(&["-n", "-t", &(rows / 10).to_string(), "--random-seed=1"]);
    mark();
    server.sql("ALTER SYSTEM SET wal_level = logical");
    server.sql("ALTER SYSTEM SET track_commit_timestamp = on");
    server.stop("fast");
    server.start();
    server.sql("SELECT pg_create_logical_replication_slot('slot', 'pgoutput')");
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    server.sql_file(&manifest.join("../pgwal/tests/it/server/workload.sql"));
    mark();
    server.stop("fast");
    fs::create_dir_all(dir.join("pg_wal")).expect("a directory");
    for name in server.segments() {
        fs::copy(server.wal().join(&name), dir.join("pg_wal").join(&name)).expect("a copy");
    }
    fs::copy(server.data().join("global/pg_control"), dir.join("pg_control")).expect("a copy");
    fs::write(dir.join(MARKS), serde_json::to_vec(&marks).expect("numbers")).expect("a file");
    Some(())
}
