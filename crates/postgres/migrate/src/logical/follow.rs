//! Takes a subscribed copy to where it is ready for the cutover, and keeps it there.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use input::{plural, size};
use pgwal::Version;
use types::Lsn;

use super::credentials::Credentials;
use super::parallel::run_all;
use super::position::Busy;
use super::proof::Prover;
use super::schema::{Archive, RESTORE_NAME, Tools};
use super::session::{Purpose, Target, Unreachable};
use super::state::{Record, State};
use super::subscription::{self, Copied};
use super::{
    Blocked, LogicalImport, fingerprint, holds, large_objects, publication, survey,
    transaction_ids, views,
};
use crate::programs::Programs;
use crate::workspace::Workspace;

/// How often the schema and the materialized views are looked at.
const INSPECT_EVERY: Duration = Duration::from_secs(60);
/// A copy that is less far behind has caught up, as has one that has what the source had at the last look.
const CAUGHT_UP_BYTES: u64 = 1 << 20;

/// How long the first comparison waits for the source's open transactions.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);
/// A copy whose transaction ids are further behind gets the next epoch of ids at the cutover instead.
const IDS_USED_UP_MAX: u64 = 10_000_000;

/// What a following command remembers from one look to the next.
#[derive(Default)]
pub(super) struct Following {
    pub is_caught_up: bool,
    source_position: Option<Lsn>,
    failures: Option<u64>,
    inspected: Option<Instant>,
    schema_changes: Vec<String>,
    /// How often open transactions have kept a comparison from beginning.
    postponed: u32,
    /// Why comparing again would not help. The cutover then compares every table itself.
    difference: Option<String>,
}

impl<'a> LogicalImport<'a> {
    /// Does what is due, which may take long, and returns a few words on how far the copy is.
    pub fn follow(&self, dir: &Path) -> anyhow::Result<String> {
        let target = Target::find(self.context, dir)?;
        let mut state = State::open(&target)?;
        if !state.try_lock()? {
            return Ok("another command is cutting over".to_owned());
        }
        let following = &mut *self.following.borrow_mut();
        following.is_caught_up = false;
        match self.look(&target, &mut state, following) {
            Err(error) if error.is::<Unreachable>() => Ok(format!("{error:#}; trying again")),
            line => line,
        }
    }

    /// Whether the last [`LogicalImport::follow`] has found the copy ready for the cutover.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.following.borrow().is_caught_up
    }

    fn look(
        &self,
        target: &Target<'a>,
        state: &mut State<'_>,
        following: &mut Following,
    ) -> anyhow::Result<String> {
        let (mut record, mut source) = (state.record()?, self.source.connect_default()?);
        let confirmed = publication::confirmed(&mut source, &record.slots())?;
        let position = Lsn(source.value("SELECT pg_current_wal_flush_lsn() - '0/0'")?.parse()?);
        let before = following.source_position.replace(position);
        let lag = confirmed.map_or(0, |confirmed| position.0.saturating_sub(confirmed.0));
        let is_near = lag < CAUGHT_UP_BYTES
            || confirmed.zip(before).is_some_and(|(confirmed, before)| confirmed >= before);
        let unfinished = self.prepare(target, state, &mut record)?;

        let is_ready = is_near && unfinished.is_none();
        let is_due = following.inspected.is_none_or(|last| last.elapsed() >= INSPECT_EVERY);
        if is_due || is_ready && !record.has_views {
            following.schema_changes = self.schema_changes(state, &record)?;
            if is_ready {
                self.copy_views(target, state, &mut record)?;
                let next_id = transaction_ids::next(&mut source)?;
                transaction_ids::advance(&mut state.session, next_id, IDS_USED_UP_MAX)?;
            }
            following.inspected = Some(Instant::now());
        }
        let failures = subscription::failures(&mut state.session)?;
        let is_failing =
            following.failures.replace(failures).is_some_and(|before| failures > before);
        let is_sound = is_ready && !is_failing && following.schema_changes.is_empty();
        let unproven = is_sound
            .then(|| self.keep_proven(target, state, &mut record, following))
            .transpose()?
            .flatten();
        let is_proven = unproven.is_none();
        let mut line = unfinished.or(unproven).unwrap_or_else(|| {
            if is_ready && !is_failing {
                "caught up; ready for --cutover".to_owned()
            } else {
                format!("{} of WAL behind", size::format(lag))
            }
        });
        if is_failing {
            line += &format!(
                "; replication fails and is tried again: {}",
                subscription::last_error(target)
            );
        }
        if !following.schema_changes.is_empty() {
            line = line.replace("; ready for --cutover", "");
            line += &format!(
                "; DDL on the source blocks the cutover: {}",
                super::listed(&following.schema_changes)
            );
        }
        following.is_caught_up = is_sound && is_proven;
        Ok(line)
    }

    pub(super) fn prover<'b>(&'b self, target: &'b Target<'a>, record: &Record) -> Prover<'a, 'b> {
        let subscribed = record
            .databases
            .iter()
            .filter_map(|it| Some((it.name.clone(), it.subscription.clone()?)));
        let servers = [&self.source, &target.endpoint];
        Prover {
            servers,
            prefix: &self.prefix,
            subscriptions: subscribed.collect(),
            jobs: self.options.jobs,
        }
    }

    /// Compares the tables, unless the last comparison still holds. Returns why they are not known to be equal, if so.
    fn keep_proven(
        &self,
        target: &Target<'a>,
        state: &mut State<'_>,
        record: &mut Record,
        following: &mut Following,
    ) -> anyhow::Result<Option<String>> {
        let holds = |proof| self.prover(target, record).holds(proof);
        if !self.compares
            || record.proof.as_ref().map_or(Ok(false), holds)?
            || following.difference.is_some()
        {
            return Ok(following.difference.clone());
        }
        let lapse =
            record.proof.as_ref().map(|proof| proof.lapse(&mut state.session)).transpose()?;
        let why = lapse.flatten().map(|why| format!(" again, since {why}")).unwrap_or_default();
        self.context.say(&format!("comparing the copy with the source{why}"));
        for database in &mut record.databases {
            database.files = fingerprint::files(&mut self.source.connect(&database.name)?)?;
        }
        // A cutover has to wait meanwhile, so it waits long only for a source that always has long transactions.
        let patience = FIRST_PATIENCE * 2u32.saturating_pow(following.postponed);
        match self.prover(target, record).prove(None, patience) {
            Ok(proof) => {
                record.repaired.extend(proof.coverage.repaired.clone());
                record.proof = Some(proof);
                state.save(record).map(|()| None)
            }
            Err(error) if error.is::<Blocked>() => {
                Ok(Some(following.difference.insert(error.to_string()).clone()))
            }
            Err(error) => {
                self.context.check_interrupt()?;
                following.postponed += u32::from(error.is::<Busy>());
                Ok(Some(format!("not compared yet: {error:#}")))
            }
        }
    }

    /// Keeps the subscriptions running, and completes each database whose tables are copied. Returns what is still going on.
    pub(super) fn prepare(
        &self,
        target: &Target<'_>,
        state: &mut State<'_>,
        record: &mut Record,
    ) -> anyhow::Result<Option<String>> {
        let disabled =
            state.session.column("SELECT subname FROM pg_subscription WHERE NOT subenabled")?;
        let (mut all, mut total) = (Copied::default(), 0);
        for index in 0..record.databases.len() {
            let database = &record.databases[index];
            let subscription = database.subscription.clone();
            let is_disabled = subscription.as_ref().is_some_and(|name| disabled.contains(name));
            if database.is_prepared && !is_disabled {
                continue;
            }
            let mut session = target.connect(&database.name)?;
            if all.add_unfinished(&mut session)? {
                total += database.bytes;
            } else if !database.is_prepared {
                self.complete(target, state, record, index)?;
            }
            if let Some(name) = subscription.filter(|_| is_disabled) {
                subscription::enable(&mut session, &name)?;
            }
        }
        let Copied { tables, finished, bytes, running } = all;
        let (stored, total) = (size::format(bytes), size::format(total));
        let line = format!(
            "copied {finished} of {}, and stored {stored} (the source has {total})",
            plural(tables, "table")
        );
        let running = if running.is_empty() {
            String::new()
        } else {
            format!("; copying {}", running.join(", "))
        };
        Ok((finished < tables).then(|| line + &running))
    }

    /// Builds a database's indexes, copies its large objects and analyzes it, as far as that is not done.
    fn complete(
        &self,
        target: &Target<'_>,
        state: &mut State<'_>,
        record: &mut Record,
        index: usize,
    ) -> anyhow::Result<()> {
        let (context, jobs) = (self.context, self.options.jobs);
        let (name, subscription) =
            (record.databases[index].name.clone(), record.databases[index].subscription.clone());
        let mut session = target.connect(&name)?;
        let version = Version::from_major(session.major()?)
            .context("the import's server has an unknown version")?;
        let workspace = Workspace::new(context, "import", &self.volume)?;
        let programs = Programs::find(context, &workspace, version)?;
        let tools = Tools {
            programs,
            credentials: Credentials::write(&self.source, &target.dir)?,
            source: &self.source,
            target,
        };
        // Those of an earlier command go on without their client.
        session.run(&format!("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = '{RESTORE_NAME}'"))?;

        if !record.databases[index].has_indexes {
            if let Some(subscription) = &subscription {
                context.say(&format!(
                    "the tables of database {name} are copied; building their indexes"
                ));
                // Its locks could deadlock with theirs.
                subscription::disable(&mut session, subscription)?;
            }
            Archive::take(&tools, &name)?.restore_indexes(jobs)?;
            record.databases[index].has_indexes = true;
            state.save(record)?;
        }
        session.run(holds::HIDE_FOREIGN_KEYS)?;
        if let Some(subscription) = &subscription {
            subscription::enable(&mut session, subscription)?;
        }
        if !record.databases[index].has_large_objects {
            large_objects::copy(&tools, &name)?;
            record.databases[index].has_large_objects = true;
            state.save(record)?;
        }
        // A partitioned table's statement covers its partitions.
        let tables = format!(
            "SELECT 'ANALYZE ' || c.oid::regclass {} AND NOT c.relispartition",
            Purpose::Import.relations("rp")
        );
        let [answers] = run_all(
            [&target.endpoint],
            &name,
            &session.column(&tables)?,
            (jobs, "analyzing tables"),
        )?;
        answers
            .into_iter()
            .try_for_each(|answer| answer.map(drop))
            .with_context(|| format!("cannot analyze database {name}"))?;
        record.databases[index].is_prepared = true;
        state.save(record)
    }

    pub(super) fn copy_views(
        &self,
        target: &Target<'_>,
        state: &mut State<'_>,
        record: &mut Record,
    ) -> anyhow::Result<()> {
        for database in &mut record.databases {
            let name = &database.name;
            views::synchronize([&self.source, &target.endpoint], name, &mut database.views)
                .with_context(|| format!("in database {name}"))?;
        }
        record.has_views = true;
        state.save(record)
    }

    /// The objects that DDL has changed on the source since they were copied.
    pub(super) fn schema_changes(
        &self,
        state: &mut State<'_>,
        record: &Record,
    ) -> anyhow::Result<Vec<String>> {
        let mut source = self.source.connect_default()?;
        let mut changes = fingerprint::server_changes(&mut source, &state.fingerprint(None)?)?;
        let existing = survey::databases(&mut source)?;
        let names = record.databases.iter().map(|database| &database.name);
        for name in names.filter(|name| existing.iter().any(|database| database.name == **name)) {
            let found = fingerprint::database_changes(
                &mut self.source.connect(name)?,
                &state.fingerprint(Some(name))?,
            )?;
            changes.extend(found.into_iter().map(|change| format!("{change} in database {name}")));
        }
        Ok(changes)
    }
}
