//! A real MariaDB starts on a synthesized log and runs a workload. Its redo, applied to the pages that it began with,
//! must give the pages that it ends with.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use innodb::log::{
    FileChange, FreshLog, Mtrs, Operation, PageId, RING_START, Record, Records, Shape,
};
use innodb::page::{self, PAGE_BYTES};

/// Large enough for one lap.
const LOG_BYTES: u64 = 64 << 20;

/// Runs statements in a server without clients, and shuts it down with every page written.
fn run(program: &Path, data: &Path, sql: &str) {
    let mut server = Command::new(program)
        .args(["--no-defaults", "--bootstrap", "--user=root", "--innodb-doublewrite=0"])
        .args([
            "--innodb-use-native-aio=0",
            "--innodb-flush-method=fsync",
            "--innodb-fast-shutdown=0",
        ])
        .args([
            "--innodb-undo-tablespaces=0",
            "--character-set-server=latin1",
            "--innodb-stats-persistent=0",
            "--innodb-log-file-buffering=1",
            "--innodb-log-file-mmap=0",
        ])
        .args([
            format!("--basedir={}", program.ancestors().nth(2).expect("a prefix").display()),
            format!("--datadir={}", data.display()),
            format!("--tmpdir={}", data.display()),
            format!("--innodb-log-file-size={LOG_BYTES}"),
        ])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("started");
    server.stdin.take().expect("piped").write_all(sql.as_bytes()).expect("written");
    let output = server.wait_with_output().expect("ended");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The tablespaces' paths as the log spells them, and their pages.
fn read(data: &Path) -> (BTreeMap<u32, Vec<u8>>, BTreeMap<PageId, Vec<u8>>) {
    let (mut paths, mut pages) = (BTreeMap::new(), BTreeMap::new());
    let names = |dir: &Path| {
        fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("listed").path())
    };
    let tables = names(data).flat_map(|dir| names(&dir));
    let tables = tables.filter(|path| path.extension().is_some_and(|ending| ending == "ibd"));
    for path in tables.chain([data.join("ibdata1")]) {
        let bytes = fs::read(&path).expect("read");
        assert!(page::space_pages(&bytes).expect("supported") as usize * PAGE_BYTES <= bytes.len());
        let relative = path.strip_prefix(data).expect("inside").display();
        paths.insert(page::identity(&bytes).space, format!("./{relative}").into_bytes());
        let used = bytes.chunks(PAGE_BYTES).filter(|content| !page::is_blank(content));
        pages.extend(used.map(|content| (page::identity(content), content.to_vec())));
    }
    paths.remove(&0);
    (paths, pages)
}

fn kind(operation: &Operation<'_>) -> String {
    match operation {
        Operation::Insert(insert) => {
            format!("Insert {} {}", matches!(insert.shape, Shape::Compact { .. }), insert.reuses)
        }
        Operation::Delete { compact, .. } => format!("Delete {}", compact.is_some()),
        Operation::InitIndex(format) => format!("InitIndex {format:?}"),
        other => format!("{other:?}").chars().take_while(char::is_ascii_alphabetic).collect(),
    }
}

#[test]
fn redo_gives_the_servers_own_pages_for_every_kind_of_record() {
    let given = std::env::var("SIXFOLD_MARIADBD");
    compare(Path::new(given.as_deref().unwrap_or("/usr/sbin/mariadbd")));
}

#[test]
fn redo_gives_the_pages_of_mariadb_11_too() {
    let given = std::env::var("SIXFOLD_MARIADBD_11_8");
    compare(Path::new(given.as_deref().unwrap_or("/opt/sixfold/mariadb-11.8/usr/sbin/mariadbd")));
}

fn compare(program: &Path) {
    if !program.exists() {
        return println!("skipped: {} is not installed", program.display());
    }
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path();
    run(program, data, "CREATE DATABASE old;\nCREATE TABLE old.t (id INT PRIMARY KEY);\n");
    let (mut paths, mut pages) = read(data);
    let lsn = pages.values().map(|content| page::lsn(content)).max().expect("pages");
    let fresh =
        FreshLog::new(lsn, LOG_BYTES, paths.iter().map(|(space, path)| (*space, &path[..])));
    let file = fs::File::create(data.join("ib_logfile0")).expect("created");
    file.write_all_at(&fresh.bytes, 0).and_then(|()| file.set_len(LOG_BYTES)).expect("written");

    run(program, data, &format!("INSERT INTO old.t VALUES (1);\n{}", include_str!("workload.sql")));
    let log = fs::read(data.join("ib_logfile0")).expect("read");
    let mut kinds = BTreeSet::new();
    for mtr in Mtrs::new(&log[RING_START as usize..]) {
        let mut changed = BTreeSet::new();
        for record in Records::new(mtr.records) {
            match record.expect("a known record") {
                Record::Page(id, operation) => {
                    kinds.insert(kind(&operation));
                    changed.insert(id);
                }
                Record::File(space, FileChange::Create(path) | FileChange::Rename(path)) => {
                    paths.insert(space, path.to_vec());
                }
                Record::File(space, FileChange::Delete) => drop(paths.remove(&space)),
                Record::Checkpoint => {}
            }
        }
        let end_lsn = fresh.ring.first_lsn + mtr.end as u64;
        for id in changed {
            let applied = page::apply(id, pages.entry(id).or_default(), mtr.records, end_lsn);
            applied.unwrap_or_else(|error| panic!("{id:?} at {end_lsn}: {error}"));
        }
    }
    assert_eq!(kinds.len(), 15, "the workload must use every kind of record: {kinds:?}");

    let (their_paths, their_pages) = read(data);
    assert_eq!(paths, their_paths);
    pages.retain(|id, _| id.space == 0 || paths.contains_key(&id.space));
    assert!(their_pages.keys().all(|id| pages.contains_key(id)), "a page was written without redo");
    pages.retain(|_, content| !content.is_empty());
    assert!(pages.len() > 250, "only {} pages", pages.len());
    for (id, ours) in &mut pages {
        page::seal(*id, ours).expect("the right page");
        let theirs = their_pages.get(id).unwrap_or_else(|| panic!("the server has no {id:?}"));
        let difference = ours.iter().zip(theirs).position(|(ours, theirs)| ours != theirs);
        assert_eq!(difference, None, "{id:?}, LSNs {} and {}", page::lsn(ours), page::lsn(theirs));
    }
}
