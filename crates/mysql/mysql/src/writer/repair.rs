//! Makes a volume fit to start on (rule M18). System tables are repaired or upgraded by `mariadb-upgrade`, on a server
//! that takes no clients.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use innodb::keys::Key;
use mysql_seam::{Event, binlog_number};

use super::state::WriterState;
use crate::catalog::{Manifest, lock};
use crate::commits::Commits;
use crate::create::random_password;
use crate::dialect::define_account;
use crate::host::{Host, Repair};
use crate::layout::{RUN, is_replication_state};
use crate::rebuilt::Tables;
use crate::server::{Role, SOCKET, connect};
use crate::ship::Shipper;
use crate::storage::Storage;

const INDEX: &[u8] = b"binlog.index";
/// The server cannot begin a log after this one.
const LAST_BINLOG: u64 = i32::MAX as u64;
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Finishes a `RESET MASTER` that a crash has interrupted, and does one if the logs' numbers have run out.
pub fn reset_binlogs(shipper: &mut Shipper) -> anyhow::Result<()> {
    let catalog = lock(&shipper.storage.catalog);
    let (Some(index), present) = (catalog.files.get(INDEX).copied(), catalog.binlogs()) else {
        return Ok(());
    };
    drop(catalog);
    let mut names = Vec::new();
    shipper.storage.scan(Key::Chunk(index, 0).onwards(), &mut |_, chunk| {
        names.extend(chunk);
        Ok(())
    })?;
    let last = names.rsplit(|byte| b"/\n".contains(byte)).find_map(binlog_number);
    if last.is_none_or(|last| last < LAST_BINLOG && !present.is_empty()) {
        return Ok(());
    }
    tracing::warn!("the binary log cannot be continued; beginning a new one");
    shipper.append(|translator, catalog| {
        translator.remove_all(catalog, |path| path.starts_with(b"binlog."));
        Ok(())
    })
}

/// Records whether the writer keeps a binary log. Recovery needs one that has a transaction, so that stays for now (rule M25).
pub fn switch_binlog(host: &Host<'_>, shipper: &mut Shipper) -> anyhow::Result<()> {
    let has_no_binlog = !host.settings.keeps_binlog;
    let logs = lock(&shipper.storage.catalog).binlogs();
    let is_due = lock(&shipper.storage.catalog).has_binlog() == has_no_binlog;
    let is_needed = || match logs[..] {
        [] => Ok(false),
        [(_, file)] if *lock(&host.repair) == Repair::Recovered => {
            has_commits(&shipper.storage, file)
        }
        _ => Ok(true),
    };
    if !is_due || has_no_binlog && is_needed()? {
        return Ok(());
    }
    tracing::info!("turning the binary log {}", if has_no_binlog { "off" } else { "on" });
    shipper.append(|translator, catalog| {
        let manifest = catalog.manifest.clone().context("the volume holds no database")?;
        if has_no_binlog {
            translator.remove_all(catalog, |path| path.starts_with(b"binlog."));
        }
        translator.complete(catalog, Manifest { has_no_binlog, ..manifest })
    })
}

/// Another writer may have used the log since it was emptied.
fn has_commits(storage: &Storage, file: u64) -> anyhow::Result<bool> {
    let (mut commits, mut at, mut count) = (Commits::default(), 0, 0);
    commits.count(Event::Open { handle: 0, path: b"binlog.1", is_empty: true });
    storage.scan(Key::Chunk(file, 0).onwards(), &mut |_, bytes| {
        count += commits.count(Event::Write { handle: 0, at, bytes: &bytes });
        at += bytes.len() as u64;
        Ok(())
    })?;
    Ok(count > 0)
}

/// Removes the replication that has filled an imported volume.
pub fn finish_import(shipper: &mut Shipper) -> anyhow::Result<()> {
    shipper.append(|translator, catalog| {
        let Some(manifest) = catalog.manifest.clone().filter(|manifest| manifest.is_import) else {
            return Ok(());
        };
        translator.remove_all(catalog, is_replication_state);
        translator.complete(catalog, Manifest { is_import: false, ..manifest })
    })
}

/// Records the switch that stays with the database, if a parameter turns it on or off (rule `copies-keep-their-grants`).
pub fn record_inherited(host: &Host<'_>, shipper: &mut Shipper) -> anyhow::Result<()> {
    let switch = host.programs.dialect().options.inherited;
    let Some(is_on) = switch.and_then(|name| host.settings.switch(name)) else { return Ok(()) };
    shipper.append(|translator, catalog| {
        let manifest = catalog.manifest.clone().context("the volume holds no database")?;
        if manifest.has_inherited_switch == is_on {
            return Ok(());
        }
        translator.complete(catalog, Manifest { has_inherited_switch: is_on, ..manifest })
    })
}

/// Lets the server of a restored or cloned volume choose another identity, so that its GTIDs are not its source's.
pub fn forget_identity(host: &Host<'_>, shipper: &mut Shipper) -> anyhow::Result<()> {
    shipper.append(|translator, catalog| {
        if catalog.manifest.as_ref().is_some_and(|manifest| manifest.is_new_copy) {
            translator
                .remove_all(catalog, |path| host.programs.dialect().identity_files.contains(&path));
        }
        Ok(())
    })
}

/// The role of a server that has to run before clients are served. Records an upgrade that has just succeeded.
pub fn role(state: &WriterState<'_>, shipper: &mut Shipper) -> anyhow::Result<Option<Role>> {
    let (host, series) = (state.host, state.host.programs.series());
    let manifest = lock(&state.storage.catalog).manifest.clone();
    let mut manifest = manifest.context("the volume holds no database")?;
    let last_recovery =
        (!host.settings.keeps_binlog && !manifest.has_no_binlog).then_some(Role::LastRecovery);
    match *lock(&host.repair) {
        Repair::Needed => Ok(Some(Role::Repair)),
        _ if manifest.series() == series => Ok(last_recovery),
        Repair::Upgraded => {
            manifest.series = Some(series.to_owned());
            shipper
                .append(|translator, catalog| translator.complete(catalog, manifest))
                .map(|()| last_recovery)
        }
        Repair::None | Repair::Tried | Repair::Recovered => Ok(Some(Role::Upgrade)),
    }
}

/// `check` ends the wait with its error.
pub fn run(
    host: &Host<'_>,
    role: Role,
    check: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (mut session, password) = (connect(&host.config.dir)?, random_password()?);
    if role == Role::LastRecovery {
        session.query(host.programs.dialect().sql.reset_binlog)?;
        *lock(&host.repair) = Repair::Recovered;
        return Ok(());
    }
    session.query("SET sql_log_bin = 0; CREATE DATABASE IF NOT EXISTS mysql")?;
    if role == Role::Repair {
        tracing::warn!("restoring missing system tables and columns");
        // It loses its own access once the tables are back. The next start shows whether that was enough.
        if let Err(error) = upgrade(host, &password, &["--upgrade-system-tables"], check) {
            tracing::info!("{error:#}");
        }
        *lock(&host.repair) = Repair::Tried;
        return check();
    }
    tracing::info!(series = host.programs.series(), "upgrading the system tables");
    let had_account = session.query("SHOW CREATE USER sixfold@localhost").is_ok();
    session.query(&define_account("sixfold", "localhost", &mywire::password_hash(&password)))?;
    session.query("GRANT ALL ON *.* TO sixfold@localhost WITH GRANT OPTION")?;
    let before = Tables::list(&mut session)?;
    upgrade(host, &password, &[], check)?;
    before.record_changes(&Tables::list(&mut session)?, &host.config.dir)?;
    if !had_account {
        session.query("DROP USER sixfold@localhost")?;
    }
    *lock(&host.repair) = Repair::Upgraded;
    Ok(())
}

fn upgrade(
    host: &Host<'_>,
    password: &str,
    options: &[&str],
    check: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let run = host.config.dir.join(RUN);
    let path = run.join("upgrade.log");
    // volatile: a log
    let log = fs::File::create(&path)?;
    let mut program = host.programs.tool("mariadb-upgrade")?;
    program.args([
        "--no-defaults",
        "--force",
        "--user=sixfold",
        "--skip-ssl",
        "--tmpdir=.",
        "--socket",
        SOCKET,
    ]);
    program.args(options).current_dir(run).env("MYSQL_PWD", password).stdin(Stdio::null());
    let mut child = program
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("cannot run mariadb-upgrade")?;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        check().inspect_err(|_| drop(child.kill().and_then(|()| child.wait())))?;
        std::thread::sleep(LOOK_EVERY);
    };
    let output = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
    let errors: Vec<_> =
        output.lines().filter(|line| line.to_lowercase().contains("error")).take(5).collect();
    ensure!(
        status.success(),
        "mariadb-upgrade failed ({status}): {}; see {}",
        errors.join("; "),
        path.display()
    );
    Ok(())
}
