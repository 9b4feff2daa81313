//! Writes a volume out as the data directory of a server that was shut down cleanly.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, lchown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use innodb::log::PageId;
use innodb::page::PAGE_BYTES;
use link::Party;
use registry::{RESTORE_WRITER, VolumeInfo};
use types::Lsn;
use wire::Speaker;

use crate::catalog::{Manifest, lock};
use crate::layout::{self, DATA, RUN};
use crate::programs::Programs;
use crate::server::{SOCKET, Session, die_with_parent, in_run};
use crate::storage::{Members, Storage, View};

/// A stock server's default.
const LOG_BYTES: u64 = 96 << 20;
/// The file with an option that a server needs to start on the copy.
const OPTION: &str = "option";
const PAGES_AT_ONCE: u32 = 1024;
const STORAGE_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Takes a phase, and how much of how much is done. Its error ends the work.
type Report<'a> = &'a mut dyn FnMut(&'static str, u64, u64) -> anyhow::Result<()>;

fn patience() -> impl Fn() -> bool + Sync {
    let begun = Instant::now();
    move || begun.elapsed() > STORAGE_WITHIN
}

/// Copies a volume that nothing writes, and whose log reaches `end`, to `dir/data`. Returns its size, which
/// `check_space` is given first.
///
/// # Errors
/// When storage or the disk fails.
pub fn copy(
    (volume, end): (&VolumeInfo, Lsn),
    dir: &Path,
    check_space: &dyn Fn(u64) -> anyhow::Result<()>,
    report: Report<'_>,
) -> anyhow::Result<u64> {
    let from = Speaker::Instance { name: RESTORE_WRITER.parse()?, volume: volume.id };
    let party = Party { cluster: volume.cluster, from, az: None, az_latency: Duration::ZERO };
    let (members, is_late) = (Arc::new(Members::new(&party, volume.clone())), patience());
    let standing = loop {
        match members.survey(Lsn::ZERO) {
            Ok((_, standing)) if standing.durable > end => break standing,
            _ => ensure!(!is_late(), "the storage nodes do not serve the volume's clone"),
        }
        report("waiting for storage", 0, 1)?;
        std::thread::sleep(LOOK_EVERY);
    };
    let storage =
        Storage::new(volume, View::Pinned(standing.durable, members), party, Arc::default())
            .with_catalog()?;
    let mut catalog = lock(&storage.catalog);
    catalog.left_out = layout::is_only_for_writer;
    let options = catalog.manifest.as_ref().map(Manifest::needed_options).unwrap_or_default();
    // volatile: for the server that finishes this export
    fs::write(dir.join(OPTION), options.join(" "))?;
    drop(catalog);
    let layout = layout::build(dir, &storage, (standing.watermark, LOG_BYTES), &patience())?;
    let (bytes, mut copied) = (lock(&storage.catalog).live_bytes(), 0);
    check_space(bytes + LOG_BYTES)?;
    layout.old_binlogs.fill_now(&storage)?;
    for (space, path) in layout.spaces {
        let path = layout::path_in(&dir.join(DATA), &path);
        let file = File::options().write(true).open(&path)?;
        let count = u32::try_from(file.metadata()?.len() / PAGE_BYTES as u64)?;
        for first in (0..count).step_by(PAGES_AT_ONCE as usize) {
            report("copying pages", copied / PAGE_BYTES as u64, bytes / PAGE_BYTES as u64)?;
            let ids: Vec<_> = (first..count)
                .take(PAGES_AT_ONCE as usize)
                .map(|page| PageId { space, page })
                .collect();
            for (id, page) in ids.iter().zip(storage.pages(&ids, &patience())?) {
                let page = page.unwrap_or_default();
                file.write_all_at(&page, u64::from(id.page) * PAGE_BYTES as u64)
                    .with_context(|| format!("cannot write {}", path.display()))?;
                copied += page.len() as u64;
            }
        }
    }
    Ok(bytes)
}

fn give_away(path: &Path, user: u32, group: u32) -> std::io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give_away(&entry?.path(), user, group))?;
    }
    lchown(path, Some(user), Some(group))
}

/// Separated by spaces.
fn needed_options(dir: &Path) -> Option<String> {
    fs::read_to_string(dir.join(OPTION)).ok().filter(|options| !options.is_empty())
}

/// What to tell the user about the position that [`recover`] has returned, and about the options that a server needs.
#[doc(hidden)]
#[must_use]
pub fn advice(dir: &Path, programs: &Programs, position: &str) -> String {
    let needed = needed_options(dir)
        .map(|options| format!(", and a server needs {options}"))
        .unwrap_or_default();
    format!("It has no option file{needed}. {}", (programs.dialect().sql.export_advice)(position))
}

/// Killed when dropped.
struct Stock(Child);

impl Drop for Stock {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok(); // usually it has exited
    }
}

/// Has a stock server recover the result of [`copy`]. The binary log decides that, and is then deleted. Returns its last
/// position, from which the directory can replicate. `user` gets `dir` and its parent.
///
/// # Errors
/// When the server fails.
pub fn recover(
    dir: &Path,
    programs: &Programs,
    user: Option<(u32, u32)>,
    report: Report<'_>,
) -> anyhow::Result<String> {
    daemon::directory::make_directory(&dir.join(RUN))?;
    let (data, log) = (dir.join(DATA), dir.join("server.log"));
    let mut command = Command::new(&programs.server);
    let (dialect, name) = (programs.dialect(), programs.name());
    command.args(["--no-defaults", "--skip-networking", "--skip-grant-tables", "--log-bin=binlog"]);
    command
        .args(["--innodb-fast-shutdown=0", "--innodb-use-native-aio=0"])
        .args(dialect.options.export);
    command.args(needed_options(dir).unwrap_or_default().split_whitespace());
    command.args([
        "--innodb-buffer-pool-dump-at-shutdown=0",
        "--tmpdir=../tmp",
        &format!("--socket=../{RUN}/{SOCKET}"),
    ]);
    command.arg("--basedir").arg(&programs.base).arg("--datadir").arg(&data);
    if dialect.starts_in_data {
        command.current_dir(&data);
    }
    // volatile: a log
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?).process_group(0);
    if let Some((user, group)) = user {
        lchown(dir.join(".."), Some(user), Some(group))?;
        give_away(dir, user, group)?;
        command.uid(user).gid(group);
    }
    die_with_parent(&mut command);
    let (mut server, mut position) =
        (Stock(command.spawn().with_context(|| format!("cannot start {name}"))?), None);
    let status = loop {
        report("finishing open transactions", 0, 1)?;
        if let Some(status) = server.0.try_wait()? {
            break status;
        }
        let login =
            || Session::login(in_run(dir, SOCKET, UnixStream::connect).ok()?, "root", "").ok();
        if let Some(mut session) = position.is_none().then(login).flatten() {
            let rows = session.query(dialect.sql.export_position)?;
            position = rows.value().map(str::to_owned);
            session.query("SHUTDOWN").ok(); // the exit status tells
        }
        std::thread::sleep(LOOK_EVERY);
    };
    let position = position.filter(|_| status.success()).with_context(|| {
        let said = fs::read_to_string(&log).unwrap_or_default();
        let errors: Vec<_> = said.lines().filter(|line| !line.contains("[Note]")).take(6).collect();
        format!(
            "{name} failed on the copy ({status}); its user must be able to reach --to:\n{}",
            errors.join("\n")
        )
    })?;
    for path in
        layout::list(&data, dialect.flavor)?.iter().filter(|path| path.starts_with(b"binlog."))
    {
        fs::remove_file(layout::path_in(&data, path))?;
    }
    Ok(position)
}
