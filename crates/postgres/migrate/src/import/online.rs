//! The import of a running server: copy, follow, cut over. All of its state is in the volume and in the source's
//! replication slot, so any command can continue where another has stopped (rule M4).

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use compute::catalog::Catalog;
use compute::catalog::changes::Draft;
use compute::ingest::split::Router;
use compute::ingest::xids::Xids;
use input::{plural, size};
use serde::{Deserialize, Serialize};
use types::Lsn;
use volume::LogError;

use super::follow::{Follower, UnloggedCopy};
use super::load::Loader;
use super::server::{Identity, Server};
use super::settings::{self, CustomNames};
use super::target::Target;
use super::{Destination, Imported, base_backup};
use crate::context::Context;
use crate::libpq::{Options, SourceError};
use crate::programs::Programs;
use crate::settings::Settings;
use crate::workspace::Workspace;

/// The catalog file that says which base backup a volume holds.
const PROGRESS_FILE: u32 = 0x3000;
const RECONNECT_EVERY: Duration = Duration::from_secs(1);
/// How often a cutover tries to find the source unchanged after it has caught up.
const CUTOVER_TRIES: u32 = 3;

/// Stored with the last record of the base backup.
#[derive(Serialize, Deserialize)]
struct Progress {
    /// Clones and restores inherit the file, and are not to be continued.
    volume: String,
    source: Identity,
    wal_start: u64,
    /// The volume is not consistent before this position.
    wal_end: u64,
}

/// An import from a running server.
pub struct Online<'a> {
    context: &'a Context,
    destination: Destination,
    options: Options,
    slot: String,
}

impl std::fmt::Debug for Online<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Online import into {}", self.destination.name)
    }
}

/// What the checks have found.
struct Checked {
    settings: Settings,
    superuser: String,
}

impl<'a> Online<'a> {
    /// The import of the server at a URL or libpq connection string.
    ///
    /// # Errors
    /// When `source` is neither, or the control plane does not answer.
    pub fn new(
        context: &'a Context,
        source: &str,
        destination: Destination,
    ) -> anyhow::Result<Online<'a>> {
        let options = Options::parse(context, source)?;
        let slot = super::slot_name(context, &destination.name)?;
        Ok(Online { context, destination, options, slot })
    }

    fn connect(&self) -> anyhow::Result<Server<'_>> {
        Server::connect(self.context, &self.options, &self.slot)
    }

    /// Connects, and refuses to replace a volume that an earlier run may just have imported.
    fn begin(&self) -> anyhow::Result<Server<'_>> {
        let (mut server, name) = (self.connect()?, &self.destination.name);
        let is_over = self.destination.existing.is_some()
            && self.destination.staging.find(self.context)?.is_none();
        if is_over && server.slot_retains()?.is_some() {
            server.drop_slot()?;
            bail!(
                "an earlier import into volume {name} has ended, and had left only its replication slot, which is now \
                 dropped; look at the volume before you import again"
            );
        }
        self.destination.check()?;
        Ok(server)
    }

    fn inspect(&self, server: &mut Server<'_>) -> anyhow::Result<Checked> {
        self.destination.check_version(self.context, server.version)?;
        let workspace = Workspace::new(self.context, "import", &self.destination.name)?;
        let programs = Programs::find(self.context, &workspace, server.version)?;
        let (mut facts, settings) = (server.facts()?, settings::read(self.context, server)?);
        let settings = super::check_host(&programs, &mut facts, settings, &server.slots()?)?;
        if server.accepts_any_synchronous_standby()? {
            self.context.say(
                "warning: the `*` in the source's synchronous_standby_names lets the import count as a synchronous standby, \
                 which slows commits and weakens their guarantee; name the standbys instead",
            );
        }
        Ok(Checked { settings, superuser: facts.superuser })
    }

    /// Runs the checks and changes nothing. Returns the source's size.
    ///
    /// # Errors
    /// What would make the import fail.
    pub fn check(&self) -> anyhow::Result<u64> {
        self.destination.check()?;
        let mut server = self.connect()?;
        self.inspect(&mut server)?;
        server.check_free_slot()?;
        let bytes = server.bytes()?;
        self.destination.check_space(self.context, bytes).map(|()| bytes)
    }

    /// Continues the import that the volume holds, or else takes a base backup.
    fn resume_or_copy(
        &self,
        server: &mut Server<'_>,
        settings: &Settings,
    ) -> anyhow::Result<Follower<'a>> {
        server.wait_for_other_copy()?;
        if let Some((mut follower, progress, _)) = self.open()? {
            ensure!(
                progress.source.system_id == server.identity.system_id,
                "volume {} holds an unfinished import of another cluster; remove it with --cancel",
                follower.target.info.name
            );
            let Some(reason) = obstacle(server, progress.source)? else {
                self.context.say(&format!(
                    "resuming at {}",
                    follower.target.durable().end.max(follower.start)
                ));
                let names = CustomNames::of(&Settings::of_volume(&follower.router.catalog));
                let settings = names.complete(server, settings)?;
                settings.store(&mut follower.router.catalog, &mut follower.pending);
                return Ok(follower);
            };
            self.context.say(&format!("{reason}; copying again"));
        }
        self.copy(server, settings)
    }

    /// Opens the unfinished volume, if there is one with a complete base backup.
    fn open(&self) -> anyhow::Result<Option<(Follower<'a>, Progress, redo::State)>> {
        let left = self.destination.staging.find(self.context)?;
        let Some(volume) = left.filter(|volume| !volume.groups.is_empty()) else { return Ok(None) };
        let (target, catalog, state) = Target::open(self.context, &volume)?;
        let progress = catalog
            .file(PROGRESS_FILE)
            .and_then(|file| serde_json::from_slice::<Progress>(file).ok());
        let found = progress.filter(|progress| progress.volume == volume.id.to_string()).zip(state);
        Ok(found.map(|(progress, state)| {
            (follower(target, catalog, &state, &progress), progress, state)
        }))
    }

    fn copy(&self, server: &mut Server<'_>, settings: &Settings) -> anyhow::Result<Follower<'a>> {
        let (context, bytes) = (self.context, server.bytes()?);
        self.destination.check_limit(bytes)?;
        server.check_free_slot()?;
        let mut connection = server.backup_connection()?;
        // The slot exists only while the volume does, or after the import has ended.
        server.drop_slot()?;
        let (mut target, catalog) =
            self.destination.staging.create(context, server.version, bytes)?;
        let mut copy = || -> anyhow::Result<_> {
            server.create_slot()?;
            context.say(&format!(
                "copying {} of PostgreSQL {}; replication slot {} retains the source's WAL until the cutover or --cancel",
                size::format(bytes),
                server.version,
                self.slot
            ));
            let volume = target.info.id.to_string();
            let mut loader = Loader::new(&mut target, catalog.clone(), server.version, bytes);
            let (start, end) = base_backup::copy(&mut connection, &mut loader)
                .context("cannot copy the source")?;
            loader.check_positions(end)?;
            // The control file is from the backup's end, so its counters are right from there on.
            let state = redo::State::of_control_file(&loader.add_control_file(start)?);
            let progress =
                Progress { volume, source: server.identity, wal_start: start.0, wal_end: end.0 };
            // With the progress, since a resumed import has no other way to learn these names.
            let settings = loader.custom_names.complete(server, settings)?;
            settings.store(&mut loader.catalog, &mut loader.draft);
            loader.catalog.put_file(
                &mut loader.draft,
                PROGRESS_FILE,
                serde_json::to_vec(&progress)?.into(),
            );
            let span = loader.next_span();
            loader.write(span)?;
            loader.target.commit()?;
            Ok((loader.catalog, state, progress))
        };
        let (catalog, state, progress) = copy().inspect_err(|_| {
            // Half a base backup is of no use, and the slot would fill the source's disk.
            if target.check_not_fenced().is_ok() {
                match context.uninterrupted(|| server.drop_slot()) {
                    Ok(()) => context.discard_or_warn(target.info.id),
                    Err(error) => context.say(&format!(
                        "warning: {error:#}; run the import again, or with --cancel"
                    )),
                }
            }
        })?;
        context.say("copied; following the WAL");
        Ok(follower(target, catalog, &state, &progress))
    }

    /// Takes a new base backup, unless another command has the volume by now.
    fn copy_again(
        &self,
        follower: &mut Follower<'a>,
        server: &mut Server<'_>,
        reason: &str,
    ) -> anyhow::Result<()> {
        follower.target.check_not_fenced()?;
        self.context.note_caught_up(false);
        self.context.say(&format!("{reason}; copying again"));
        let settings = self.inspect(server)?.settings;
        *follower = self.copy(server, &settings)?;
        Ok(())
    }

    /// Streams WAL, and copies again if the source does what the WAL does not describe.
    fn stream(
        &self,
        follower: &mut Follower<'a>,
        server: &mut Server<'_>,
        mut until: Option<Lsn>,
    ) -> anyhow::Result<()> {
        loop {
            match follower.stream(server, until) {
                Err(error) if error.is::<UnloggedCopy>() => {
                    self.copy_again(follower, server, &UnloggedCopy.to_string())?;
                    until = until.map(|_| server.flushed()).transpose()?;
                }
                outcome => return outcome,
            }
        }
    }

    /// Copies the source if need be, and follows its WAL until another command takes the import over.
    ///
    /// # Errors
    /// When a check fails, storage fails, or the command is interrupted. A lost source is waited for.
    pub fn follow(&self) -> anyhow::Result<()> {
        let mut server = self.begin()?;
        let settings = self.inspect(&mut server)?.settings;
        let mut follower = self.resume_or_copy(&mut server, &settings)?;
        let mut follow = || -> anyhow::Result<()> {
            loop {
                match self.stream(&mut follower, &mut server, None) {
                    Err(error) if error.is::<SourceError>() => {
                        self.context.note_caught_up(false);
                        follower.target.commit()?;
                        self.context.say(&format!(
                            "lost the source at {}: {error:#}",
                            follower.target.durable().end
                        ));
                    }
                    outcome => return outcome,
                }
                let before = server.identity;
                server = self.reconnect(&mut follower.target)?;
                ensure!(
                    server.identity.system_id == before.system_id,
                    "another cluster answers at the source's address"
                );
                if let Some(reason) = obstacle(&mut server, before)? {
                    self.copy_again(&mut follower, &mut server, reason)?;
                }
            }
        };
        match follow() {
            Err(error) if is_fenced(&error) => Ok(()),
            outcome => outcome.with_context(|| {
                format!(
                    "the import has stopped, and slot {} keeps the source's WAL; run it again to resume, or with --cancel",
                    self.slot
                )
            }),
        }
    }

    fn reconnect(&self, target: &mut Target<'_>) -> anyhow::Result<Server<'_>> {
        let mut said = String::new();
        loop {
            let begun = Instant::now();
            while begun.elapsed() < RECONNECT_EVERY {
                target.turn(RECONNECT_EVERY / 10)?;
                self.context.check_interrupt()?;
            }
            match self.connect().map_err(|error| format!("waiting for the source: {error:#}")) {
                Ok(server) => return Ok(server),
                Err(line) if line == said => {}
                Err(line) => {
                    self.context.say(&line);
                    said = line;
                }
            }
        }
    }

    /// Completes the import once the source has stopped writing (rule M5), and copies it first if need be.
    ///
    /// # Errors
    /// When the source still writes, or as [`Online::follow`]. The import can be continued.
    pub fn cut_over(&self) -> anyhow::Result<Imported> {
        let mut server = self.begin().map_err(|error| match error.is::<SourceError>() {
            true => anyhow::anyhow!(
                "{error:#}\nIf it was shut down while the import followed it, add --source-stopped."
            ),
            false => error,
        })?;
        // The checks run during the quiet period, and a refusal leaves a following command alone.
        let first = server.mark()?;
        let Checked { settings, superuser } = self.inspect(&mut server)?;
        let mut quiet = server.wait_until_quiet(first)?;
        let mut follower = self.resume_or_copy(&mut server, &settings)?;
        for _ in 0..CUTOVER_TRIES {
            let before = server.mark()?;
            self.stream(&mut follower, &mut server, Some(before.flushed))?;
            let after = server.mark()?;
            if !before.follows(&quiet) || !after.follows(&before) {
                quiet = server.wait_until_quiet(after)?;
                continue;
            }
            if let clients @ 1.. = server.clients()? {
                let sessions = plural(clients, "session");
                self.context.say(&format!("warning: the source still has {sessions}; what is written there from now on is not imported"));
            }
            let (version, end) = (server.version, follower.target.durable().end);
            let imported = self.destination.publish(
                self.context,
                follower.target.finish()?,
                version,
                end,
                Some(superuser),
            )?;
            if let Err(error) = self.context.uninterrupted(|| server.drop_slot()) {
                self.context.say(&format!(
                    "warning: {error:#}; drop it with pg_drop_replication_slot('{}')",
                    self.slot
                ));
            }
            return Ok(imported);
        }
        bail!("the source is still being written to; stop its clients and run the cutover again")
    }

    /// Completes an import that has followed the source up to its clean shutdown.
    ///
    /// # Errors
    /// When the source answers, or the volume does not end with a shutdown checkpoint.
    pub fn cut_over_after_shutdown(&self) -> anyhow::Result<Imported> {
        self.destination.check()?;
        ensure!(
            self.options.is_down(self.context)?,
            "the source is running, starting or still shutting down; wait until it is down, or leave out --source-stopped"
        );
        let none = || {
            format!("there is no import into volume {} with a complete copy", self.destination.name)
        };
        let (mut follower, progress, state) = self.open()?.with_context(none)?;
        let last = follower.target.durable();
        // Only a shutdown checkpoint is its own redo point.
        ensure!(
            state.last_checkpoint == last.start
                && state.checkpoint.redo == last.start
                && last.end.0 >= progress.wal_end,
            "the import ends at {}, not with a shutdown of the source, so commits may be missing; start the source and resume the import",
            last.end
        );
        // A source that is down cannot be asked whether it has run since, but its user can check.
        self.context.say(&format!(
            "the import ends with the source's shutdown at {}; on the source, pg_controldata should show {} as the latest \
             checkpoint location and `shut down` as the cluster state; otherwise the source has run since, and commits may be missing",
            backup::Time(state.checkpoint.time.saturating_mul(1_000_000)),
            last.start
        ));
        let version = follower.router.catalog.dialect().version;
        let imported = self.destination.publish(
            self.context,
            follower.target.finish()?,
            version,
            last.end,
            None,
        )?;
        self.context.say(&format!(
            "if you start the source again, drop its replication slot {}",
            self.slot
        ));
        Ok(imported)
    }

    /// Deletes the unfinished volume and drops the source's slot.
    ///
    /// # Errors
    /// When either fails.
    pub fn cancel(&self) -> anyhow::Result<()> {
        let left = self.destination.staging.find(self.context)?;
        if let Some(left) = &left {
            self.context.discard(left.id)?;
        }
        let dropped = self.connect().and_then(|mut server| server.drop_slot());
        dropped.with_context(|| {
            let volume = if left.is_some() {
                "the unfinished volume is gone"
            } else {
                "there is no unfinished volume"
            };
            format!("{volume}, but the source may still have slot {}", self.slot)
        })
    }
}

fn follower<'a>(
    target: Target<'a>,
    catalog: Catalog,
    state: &redo::State,
    progress: &Progress,
) -> Follower<'a> {
    let xids = Xids::new(target.watermark.max(state.checkpoint.next_xid));
    let router = Router::new(catalog, xids, state.parameters.track_commit_timestamp);
    Follower { target, router, start: Lsn(progress.wal_start), pending: Draft::new() }
}

/// Why WAL from a source that was `before` cannot be continued.
fn obstacle(server: &mut Server<'_>, before: Identity) -> anyhow::Result<Option<&'static str>> {
    Ok(if server.identity != before {
        Some("the source has another timeline or checksum setting")
    } else if server.slot_retains()? != Some(true) {
        Some("the source's replication slot was dropped or has lost its WAL")
    } else {
        None
    })
}

fn is_fenced(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(LogError::Fenced { .. }))
        || error.downcast_ref::<registry::Error>().is_some_and(registry::Error::is_fenced)
}
