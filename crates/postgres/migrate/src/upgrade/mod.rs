//! A major upgrade: export, `pg_upgrade`, import, and a switch of the volume's name (rule M8).
//!
//! All of it but the import is first rehearsed on the schema, while the database runs. Only then is the writer stopped.
//!
//! Reading order: `lease`, `pg_upgrade`, `minors`, `subscriptions`, `slots`, here.

mod lease;
mod minors;
mod pg_upgrade;
mod slots;
mod subscriptions;

use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use compute::upgrade::Inheritance;
use pgwal::Version;
use registry::{NameSuffix, VolumeInfo};

use crate::checks::{self, facts::Facts};
use crate::context::Context;
use crate::export::snapshot::Snapshot;
use crate::import::directory::Directory;
use crate::import::target::Staging;
use crate::programs::Programs;
use crate::settings::Settings;
use crate::workspace::{Workspace, remove_entries};
pub use lease::Lease;
pub(crate) use minors::cause_in_dump;
use pg_upgrade::Cluster;
pub(crate) use pg_upgrade::origins_limit;
use slots::Slots;
use subscriptions::Subscriptions;

/// Room for the new cluster's catalogs and WAL, and the schema dumps.
const NEW_CLUSTER_BYTES: u64 = 128 << 20;
/// This host may have less memory than the database's.
const ON_THIS_HOST: &str = "shared_buffers = 16MB\nhuge_pages = off\n";
/// The volume's limits are meant for applications, and would fail the upgrade's own statements.
const NO_LIMITS: &str = "default_transaction_read_only = off\nstatement_timeout = 0\n";
const SEQUENCES: &str = "SELECT pg_relation_filepath(oid), '', '', '' FROM pg_class WHERE relkind = 'S' AND relpersistence <> 't'";

/// A finished upgrade.
#[derive(Debug)]
#[non_exhaustive]
pub struct Upgraded {
    /// The new volume.
    pub volume: VolumeInfo,
    /// The old one, under the name that it has now.
    pub previous: VolumeInfo,
    /// The old major version.
    pub from: Version,
    /// When the old volume stopped taking writes.
    pub suspended: Instant,
    /// The replication slots that the new volume has.
    pub kept_slots: Vec<String>,
    /// The old volume's other slots.
    pub dropped_slots: Vec<String>,
}

/// Rehearses the whole upgrade of volume `name` on a clone, and leaves nothing behind.
///
/// # Errors
/// What would make it fail.
pub fn check(context: &Context, name: &str, to: Version) -> anyhow::Result<()> {
    let workspace = Workspace::new(context, "upgrade", name)?;
    let upgrade = Upgrade::new(context, &workspace, name, to)?;
    upgrade.check_no_other()?;
    let superuser = upgrade.rehearse()?;
    context.say("rehearsing with all data; the database keeps running");
    let begun = Instant::now();
    let (copy, _) = upgrade.run(&upgrade.volume, &superuser, Writer::Untouched)?;
    let seconds = begun.elapsed().as_secs_f64();
    context.uninterrupted(|| context.discard(copy.id))?;
    context.say(&format!("the steps during which writes will pause took {seconds:.1} s"));
    Ok(())
}

/// Refuses a version that is not later.
#[doc(hidden)]
pub fn check_versions(name: &str, from: Version, to: Version) -> anyhow::Result<()> {
    ensure!(from != to, "volume {name} already runs PostgreSQL {to}");
    ensure!(
        from < to,
        "volume {name} runs PostgreSQL {from} and cannot go back to {to}; to undo an upgrade, use `sixfold volume rewind {name} --undo`"
    );
    Ok(())
}

/// Upgrades volume `name` to a later major version.
///
/// # Errors
/// When a check or `pg_upgrade` fails, or storage does. The volume is then unchanged, and its writer may open it again.
pub fn upgrade(context: &Context, name: &str, to: Version) -> anyhow::Result<Upgraded> {
    let workspace = Workspace::new(context, "upgrade", name)?;
    let upgrade = Upgrade::new(context, &workspace, name, to)?;
    let superuser = upgrade.rehearse()?;

    let had_writer = slots::writer_relay(context, &upgrade.volume)?.is_some();
    context.say(&format!("stopping writes to volume {name}"));
    let unchanged = || format!("volume {name} was not upgraded");
    let suspended = Instant::now();
    let lease = Lease::take(context, upgrade.volume.id).with_context(unchanged)?;
    let (new, slots) = upgrade
        .run(&lease.volume, &superuser, Writer::Stopped { was_ready: had_writer })
        .with_context(unchanged)?;
    let (volume, previous) = lease.switch(new.id)?;
    let (from, kept_slots) = (upgrade.old.programs.version, slots.kept());
    Ok(Upgraded { volume, previous, from, suspended, kept_slots, dropped_slots: slots.dropped })
}

struct Upgrade<'a> {
    context: &'a Context,
    volume: VolumeInfo,
    old: Cluster<'a>,
    new: Cluster<'a>,
}

/// What was done to the writer of the volume that is copied.
#[derive(Clone, Copy)]
enum Writer {
    /// Nothing: this is a check.
    Untouched,
    /// The volume is suspended. `was_ready` says whether it had a writer just before.
    Stopped { was_ready: bool },
}

/// What is kept of a snapshot once its pages are written out.
struct Source {
    settings: Settings,
    slots: Slots,
    inheritance: Inheritance,
}

impl<'a> Upgrade<'a> {
    fn new(
        context: &'a Context,
        workspace: &'a Workspace<'_>,
        name: &str,
        to: Version,
    ) -> anyhow::Result<Upgrade<'a>> {
        let (volume, from) = context.database(name)?;
        ensure!(
            !name.contains('.'),
            "volume {name} is not in use; upgrade {} instead",
            NameSuffix::split(name).0
        );
        check_versions(name, from, to)?;
        let cluster = |version, directory| {
            let programs = Programs::find(context, workspace, version)?;
            anyhow::Ok(Cluster { programs, pgdata: workspace.path.join(directory) })
        };
        let (old, new) = (cluster(from, "old/pgdata")?, cluster(to, "new")?);
        context.check_replaceable(&volume, to)?;
        Ok(Upgrade { context, volume, old, new })
    }

    /// Clones the volume, and refuses what shows without its pages.
    fn snapshot(&self, volume: &VolumeInfo) -> anyhow::Result<(Snapshot<'a>, Source)> {
        let directory = self.old.programs.workspace.join("old");
        let snapshot = Snapshot::take(self.context, volume, &directory)?;
        ensure!(
            snapshot.prepared_transactions() == 0,
            "the database has prepared transactions, which pg_upgrade cannot keep; commit or roll back those in pg_prepared_xacts"
        );
        let mut own = snapshot.stored_settings().parameters_of(&volume.name);
        let refused = own.remove_refused(&self.new.programs)?;
        ensure!(
            refused.is_empty(),
            "PostgreSQL {} refuses these parameters of the instances: {}; remove them with `sixfold cluster modify {} --unset NAME`, \
             or from --set, and restart the instances",
            self.new.programs.version,
            refused.join(", "),
            volume.name
        );
        let (settings, slots) = (snapshot.settings(), Slots::of(self.context, &snapshot));
        let inheritance = Inheritance::new(volume.id, snapshot.checkpoint());
        Ok((snapshot, Source { settings, slots, inheritance }))
    }

    /// Runs our checks, upgrades the schema alone, and leaves an empty new cluster. Returns the bootstrap superuser.
    fn rehearse(&self) -> anyhow::Result<String> {
        let (context, old, new) = (self.context, &self.old, &self.new);
        let (from, to) = (old.programs.version, new.programs.version);
        context.say(&format!("checking the upgrade from PostgreSQL {from} to {to}"));
        let (mut snapshot, mut source) = self.snapshot(&self.volume)?;
        let needed = snapshot.bytes_needed() + NEW_CLUSTER_BYTES;
        checks::local_space(context, &context.work_dir, needed)?;
        checks::storage_space(context, &self.volume, snapshot.bytes())?;
        source.slots.check(context, &snapshot, Some(&self.volume))?;
        source.slots.warn(context);

        snapshot.copy_catalogs()?;
        old.configure_for_inspection(&source.settings)?;
        let mut facts = Facts::of_copy(&old.programs, &old.pgdata)?;
        facts.libraries.extend(source.settings.libraries());
        let unlogged = std::mem::take(&mut facts.unlogged);
        checks::host(&facts, &new.programs)?;
        let what = "these unlogged tables keep their rows only if the same instance writes before and after the upgrade";
        checks::warn(context, what, &unlogged);
        // `pg_dump` reads them.
        for database in &facts.databases {
            for [path, ..] in old.query(database, SEQUENCES)? {
                snapshot.copy_relation(&path)?;
            }
        }
        let control = snapshot.control.clone();
        drop(snapshot);

        context.say("rehearsing with the schema");
        new.create(&control, &facts.superuser)?;
        self.convert(&mut source, &facts.superuser)?;
        remove_entries(old.programs.workspace, &[])?;
        new.create(&control, &facts.superuser)?;
        Ok(facts.superuser)
    }

    /// Upgrades a copy of the volume, and imports the result. Slots of a stopped volume must be at its end.
    fn run(
        &self,
        volume: &VolumeInfo,
        superuser: &str,
        writer: Writer,
    ) -> anyhow::Result<(VolumeInfo, Slots)> {
        let context = self.context;
        let (mut snapshot, mut source) = self.snapshot(volume)?;
        if let Writer::Stopped { was_ready } = writer {
            // Refusing would bring nothing back: the old version would start as after a crash, too.
            if was_ready && !snapshot.ends_with_shutdown() {
                context.say(
                    "warning: the writer did not shut down cleanly; as after a crash, unlogged tables will be empty, \
                     and the last asynchronous commits may be lost",
                );
            }
            source.slots.check(context, &snapshot, None)?;
        }
        context.say(&format!("exporting {}", input::size::format(snapshot.bytes())));
        snapshot.copy_all()?;
        let mut stored = snapshot.stored_settings();
        drop(snapshot);
        stored.keep_accepted(&self.new.programs)?;
        source.slots.keep_plugins_allowed(&self.old.programs, &self.new.programs, &mut stored)?;

        context.say("running pg_upgrade");
        self.convert(&mut source, superuser)?;
        context.say("importing the result");
        let mut directory = Directory::open(&self.new.pgdata)?;
        directory.inheritance = Some(source.inheritance);
        if matches!(writer, Writer::Untouched) {
            self.check_no_other()?;
        }
        Ok((directory.import(context, &self.staging(), &stored)?, source.slots))
    }

    fn staging(&self) -> Staging {
        Staging {
            name: format!("{}{}", self.volume.name, NameSuffix::Upgrading),
            group_bytes: Some(self.volume.group_bytes),
        }
    }

    /// An import replaces the volume of an earlier one. A check must not: that volume may be about to take the name.
    fn check_no_other(&self) -> anyhow::Result<()> {
        let Some(other) = self.staging().find(self.context)? else { return Ok(()) };
        bail!(
            "another upgrade or check of volume {} is running; if it was killed, delete volume {} with `sixfold volume delete`",
            self.volume.name,
            other.name
        )
    }

    /// Runs `pg_upgrade`, starts the result with the volume's settings, and adds what `pg_upgrade` leaves out.
    fn convert(&self, source: &mut Source, superuser: &str) -> anyhow::Result<()> {
        let (old, new, version) = (&self.old, &self.new, self.new.programs.version);
        old.configure_for_inspection(&source.settings)?;
        let subscriptions = Subscriptions::read(old)?;
        pg_upgrade::run((old, new), &source.settings, superuser, subscriptions.origins)?;

        let mut settings = source.settings.clone();
        settings.remove_refused(&new.programs)?;
        let (configured, altered) = settings.files();
        let origins = pg_upgrade::room_for_origins(version, subscriptions.origins);
        let slots = source.slots.settings(&new.programs, subscriptions.origins)?;
        new.configure(&format!("{configured}{altered}{ON_THIS_HOST}{NO_LIMITS}{origins}{slots}"))?;
        // Single-user mode loads the libraries, but runs no background worker.
        new.execute("template1", "SELECT 1").with_context(|| {
            format!("PostgreSQL {version} does not start with the volume's settings")
        })?;
        subscriptions.restore(new)?;
        source.slots.create(new, &mut source.inheritance)
    }
}
