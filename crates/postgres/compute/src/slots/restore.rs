//! Writes the volume's slots into a new writer's data directory.
//!
//! - D61: the server has the slots before it takes writes, so nothing they need is vacuumed. A new server finds them
//!   in its directory. For a standby they are staged, and it loads them as its recovery ends (`shim` L22).
//! - D62: a slot whose log the volume does not hold is restored as invalidated. It never resumes further on.
//! - D65: so is every slot of a volume that returns after another was served under its name.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use daemon::activation::Identity;
use daemon::signals::check_stop;
use pgwal::effects::CatalogChange;
use pgwal::slot::{SlotFile, mapping_name, snapshot_name};
use protocol::Holds;
use protocol::holds::{HoldError, Scan};
use types::Span;
use volume::{HeldPages, NodeReader};

use crate::activation::stored::Stored;
use crate::bootstrap::epoch_start::{Beginning, Found};
use crate::daemon::host::Host;
use crate::server::files::{make_directory, write_file};
use crate::server::process::Server;
use crate::server::settings::raised;
use crate::slots::files::{is_standby, names, read, staged};
use crate::slots::stored::{StoredSlot, hold_name, persistent, slot_holds};
use crate::slots::wal::complete_first_segment;

const SLOTS: &str = "pg_replslot";
const SNAPSHOTS: &str = "pg_logical/snapshots";
const MAPPINGS: &str = "pg_logical/mappings";

/// PostgreSQL's default for `max_replication_slots`.
const SLOTS_DEFAULT: u64 = 10;
/// A standby that has not loaded the slots by then is replaced by a new server.
const LOAD_LIMIT: Duration = Duration::from_secs(30);

/// Lines for `postgresql.conf`, after `configuration`, without which a server with these slots does not start.
pub(crate) fn settings(holds: &Holds, configuration: &str) -> String {
    const COUNT: &str = "max_replication_slots";
    let slots: Vec<StoredSlot> = persistent(holds).map(|(slot, _)| slot).collect();
    let (count, mut lines) = (slots.len() as u64, String::new());
    if count > SLOTS_DEFAULT || configuration.to_ascii_lowercase().contains(COUNT) {
        lines += &raised(&[configuration], &[(COUNT.to_owned(), count)]);
    }
    if slots.iter().any(|slot| slot.file.is_logical()) {
        lines += "wal_level = logical\n";
    }
    lines
}

/// Has the epoch's first record invalidate the slots if their consumers may have followed another volume. Such a
/// consumer asks for its position there, and PostgreSQL would skip every commit before that.
pub(crate) fn invalidate_overtaken(host: &Host<'_>, found: &mut Found) -> anyhow::Result<()> {
    let slots = persistent(&found.catalog.holds).map(|(slot, _)| slot.file);
    let files: Vec<SlotFile> = slots.filter(|file| file.restart().is_some()).collect();
    if files.is_empty() {
        return Ok(());
    }
    let identity = Identity::of_writer(&host.control, found.volume.info.id, &host.config.volume)?;
    if !Stored::of(&found.catalog).is_overtaken(&identity) {
        return Ok(());
    }
    let holds = &mut found.catalog.holds;
    for mut file in files {
        tracing::error!(
            slot = file.name(),
            "replication slot is lost: its consumer may have followed the volume that had this name meanwhile; drop it \
             and resynchronize its consumer"
        );
        file.invalidate();
        let (name, slot) = (hold_name(file.name()), StoredSlot { file, snapshot: None });
        holds.put(&name, slot.hold(holds.end(), found.template.wal_segment_size));
    }
    Ok(())
}

/// Adds the slots to a data directory that has just been laid out.
pub(crate) fn restore(host: &Host<'_>, beginning: &Beginning) -> anyhow::Result<()> {
    let (volume, pgdata) = (&beginning.volume, host.server.pgdata());
    let mut nodes = NodeReader::new(host.party(&volume.info), volume.addresses());
    let mut pages = HeldPages::new(&mut nodes, || volume.catalog_at());
    let is_log_intact = match complete_first_segment(&mut pages, beginning, &pgdata) {
        Ok(()) => true,
        // Opening again would find the same, and the database matters more than its slots.
        Err(error) if error.is::<HoldError>() => {
            tracing::error!(%error, "cannot restore the log of the replication slots");
            false
        }
        Err(error) => return Err(error.context("cannot read the log of the replication slots")),
    };
    write_slots(&mut pages, &beginning.router.catalog.holds, is_log_intact, &pgdata)
}

/// Stages the slots, if there are any, for a standby that is about to be promoted. Its last WAL segment is complete.
pub(crate) fn stage(host: &Host<'_>, beginning: &Beginning) -> anyhow::Result<()> {
    let (volume, holds) = (&beginning.volume, &beginning.router.catalog.holds);
    if persistent(holds).next().is_none() {
        return Ok(());
    }
    let mut nodes = NodeReader::new(host.party(&volume.info), volume.addresses());
    let mut pages = HeldPages::new(&mut nodes, || volume.catalog_at());
    write_slots(&mut pages, holds, true, &staged(&host.server.pgdata()))
}

fn write_slots(
    pages: &mut impl Scan<Error = anyhow::Error>,
    holds: &Holds,
    is_log_intact: bool,
    root: &Path,
) -> anyhow::Result<()> {
    for directory in [SLOTS, SNAPSHOTS, MAPPINGS] {
        make_directory(&root.join(directory))?;
    }
    for (name, hold) in slot_holds(holds) {
        let StoredSlot { mut file, snapshot } = StoredSlot::of(hold)
            .with_context(|| format!("cannot restore replication slot `{name}`"))?;
        if !file.is_persistent() {
            continue;
        }
        if let Some(from) = hold.from.filter(|from| !is_log_intact || !holds.covers(*from)) {
            tracing::error!(
                slot = name,
                needs = %from,
                "replication slot is lost: the volume does not hold its log; drop it and resynchronize its consumer"
            );
            file.invalidate();
        } else if let Some((position, content)) = snapshot {
            write_file(&root.join(SNAPSHOTS).join(snapshot_name(position)), &content)?;
        }
        write_slot(root, &file)?;
    }
    write_mappings(pages, holds, root)
}

fn write_slot(root: &Path, file: &SlotFile) -> anyhow::Result<()> {
    let directory = root.join(SLOTS).join(file.name());
    make_directory(&directory)?;
    write_file(&directory.join("state"), file.bytes())
}

/// Rewrite mappings let a decoder read catalogs that `VACUUM FULL` or `CLUSTER` has rewritten since. Each attachment
/// is a record with one piece of a mapping's file.
fn write_mappings(
    pages: &mut impl Scan<Error = anyhow::Error>,
    holds: &Holds,
    root: &Path,
) -> anyhow::Result<()> {
    let Some(floor) = holds.floor() else { return Ok(()) };
    let mut files: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for (_, bytes) in pages.attachments(floor)? {
        let record = pgwal::Record::parse(Span::ZERO, bytes).context("a rewrite mapping")?;
        for change in pgwal::effects(&record)?.catalog {
            let CatalogChange::LogicalMapping(piece) = change else { continue };
            let file = files.entry(mapping_name(&piece)).or_default();
            file.resize(usize::try_from(piece.offset)?, 0);
            file.extend_from_slice(&piece.bytes);
        }
    }
    files.iter().try_for_each(|(name, file)| write_file(&root.join(MAPPINGS).join(name), file))
}

/// Copies the staged files into place while the standby waits to load them. Can be repeated.
pub(super) fn install(pgdata: &Path) -> anyhow::Result<()> {
    let staged = staged(pgdata);
    for directory in [SNAPSHOTS, MAPPINGS] {
        for name in names(&staged.join(directory))? {
            let file = Path::new(directory).join(name);
            write_file(&pgdata.join(&file), &read(&staged.join(&file))?.unwrap_or_default())?;
        }
    }
    for name in names(&staged.join(SLOTS))? {
        let directory = Path::new(SLOTS).join(&name);
        let state = |root: &Path| read(&root.join(&directory).join("state"));
        let file = SlotFile::decode_any(&state(&staged)?.unwrap_or_default())?;
        match state(pgdata)? {
            None => write_slot(pgdata, &file)?,
            Some(_) if !file.is_logical() => fs::remove_dir_all(staged.join(&directory))?,
            Some(own) if own == file.bytes() => {}
            Some(_) => bail!("this replica has a slot `{name}` of its own"),
        }
    }
    Ok(())
}

/// Waits until a standby that was told to promote has loaded the staged slots.
pub(crate) fn await_loaded(pgdata: &Path, server: &mut Server) -> anyhow::Result<()> {
    let begun = Instant::now();
    while staged(pgdata).exists() && is_standby(pgdata)? {
        check_stop()?;
        ensure!(
            !server.ended_within(Duration::from_millis(5)),
            "PostgreSQL could not load the replication slots ({}); see its log",
            server.verdict()
        );
        ensure!(begun.elapsed() < LOAD_LIMIT, "replication slots not loaded in {LOAD_LIMIT:?}");
    }
    Ok(())
}
