//! Drops the relations and databases' directories that a crash has left without an owner.
//!
//! - D232: a suspect (D231) is dropped only if a scan of its database's `pg_class` does not find it, its local file exists,
//!   and it is still a suspect once the log up to that scan has been read. The last step rules out one that a transaction
//!   has just dropped; the file keeps its number from being given out. The same holds for a directory and `pg_database`.
//! - D233: the server drops it, with the records that it always writes for that. So replicas, other regions and backups
//!   follow, whatever their release. The worker stays connected from the scan on, which keeps the database in place.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use pgwal::keys::{Fork, Rel};
use seam::name::GLOBAL_TABLESPACE;
use seam::sql::cleanup::Command;
use seam::{Instance, SegmentName};
use serde::Deserialize;

use super::session::Session;
use crate::catalog::BLOCK_BYTES;
use crate::ingest::running::orphans::{Directory, Existing, Orphans};
use crate::ingest::split::Router;
use crate::ingest::state::Shared;
use crate::server::worker::Worker;

/// The database of the shared catalogs.
const SHARED: u32 = 0;
/// Relations that one transaction drops.
const DROPS_PER_COMMIT: usize = 1024;

/// Leaves [`Owners`]. It reads the tables themselves, since nothing else would notice a damaged index on file numbers.
/// A database with a limit of -2 was being dropped.
const QUERY: &str = "SELECT set_config('sixfold.long_result', json_build_object(
    'databases', ARRAY(SELECT oid::int8 FROM pg_database),
    'invalid', ARRAY(SELECT oid::int8 FROM pg_database WHERE datconnlimit = -2),
    'files', ARRAY(SELECT ARRAY[
        coalesce(nullif(reltablespace, 0), (SELECT dattablespace FROM pg_database WHERE datname = current_database()))::int8,
        coalesce(nullif(relfilenode, 0), pg_relation_filenode(oid), 0::oid)::int8] FROM pg_class))::text, false)";

/// What one database says.
#[derive(Deserialize)]
struct Owners {
    databases: BTreeSet<u32>,
    invalid: BTreeSet<u32>,
    /// The tablespace and the file number of each of its relations, and of the shared ones.
    files: BTreeSet<(u32, u32)>,
}

/// The check of the directories that are suspect since one start of the server.
pub(super) struct Check<'a> {
    pub instance: &'a Instance,
    pub shared: &'a Shared,
    pub worker: &'a Worker,
    pub may_go_on: &'a dyn Fn() -> bool,
    /// See [`Orphans::starts`].
    pub starts: u64,
}

impl Check<'_> {
    /// Visits every database that has a suspect directory. One that fails does not hold up the others.
    pub fn run(&self) -> anyhow::Result<()> {
        // A suspect's database may not exist, so any other tells that first.
        let directories: Vec<Directory> =
            self.shared.router().catalog.databases().keys().copied().collect();
        let all = directories.iter().filter(|(tablespace, _)| *tablespace != GLOBAL_TABLESPACE);
        let all: BTreeSet<u32> = all.map(|(_, database)| *database).collect();
        let (mut visited, mut failure) = (false, None);
        for database in all {
            let is_suspect = || self.suspects().iter().any(|(_, of)| *of == database);
            if visited && !is_suspect() {
                continue;
            }
            let visit = |session: &mut Session| self.visit(session, database);
            let outcome = Session::with((self.worker, database), QUERY, self.may_go_on, visit);
            match outcome.with_context(|| format!("database {database}")) {
                Ok(()) => visited = true,
                Err(error) => failure = Some(error),
            }
        }
        // The digests are stored with the next record.
        self.worker.emit(1)?;
        failure.filter(|_| !self.suspects().is_empty()).map_or(Ok(()), Err)?;
        tracing::info!("looked for orphaned relations");
        Ok(())
    }

    fn suspects(&self) -> Vec<Directory> {
        self.shared.router().riders.running.orphans.suspects().keys().copied().collect()
    }

    fn visit(&self, session: &mut Session, database: u32) -> anyhow::Result<()> {
        let owners: Owners = serde_json::from_slice(&session.long_result()?)?;
        let is_plausible = owners.databases.contains(&database) && !owners.files.is_empty();
        ensure!(is_plausible, "its system catalogs do not list themselves");
        for directory in self.suspects() {
            if directory.1 == database || directory.1 == SHARED {
                self.drop_relations(session, directory, &owners)?;
            } else if !owners.databases.contains(&directory.1) {
                self.drop_directory(session, directory)?;
            } else if owners.invalid.contains(&directory.1) {
                self.decide(|orphans, existing| orphans.release(existing, directory))?;
            }
        }
        Ok(())
    }

    fn drop_relations(
        &self,
        session: &mut Session,
        directory: Directory,
        owners: &Owners,
    ) -> anyhow::Result<()> {
        let suspects =
            self.shared.router().riders.running.orphans.suspects().get(&directory).cloned();
        let mut unused: Vec<u32> = suspects.unwrap_or_default().into_iter().collect();
        unused.retain(|number| !owners.files.contains(&(directory.0, *number)));
        // One without a file gets it with the next data directory.
        let has_file = |number: &u32| Path::new(self.path(directory, *number).as_str()).exists();
        let with_file: BTreeSet<u32> = unused.iter().copied().filter(has_file).collect();
        if !unused.is_empty() {
            self.worker.emit(1)?;
        }
        let mut orphans =
            self.decide(|orphans, existing| orphans.confirm(existing, directory, &unused))?;
        orphans.retain(|rel| with_file.contains(&rel.relation));
        for batch in orphans.chunks(DROPS_PER_COMMIT) {
            let bytes = self.bytes_of(batch);
            for &Rel { tablespace, database, relation } in batch {
                session.run(Command::DropRelation { tablespace, database, relation })?;
            }
            session.run(Command::Commit)?;
            let files: Vec<u32> = batch.iter().map(|rel| rel.relation).collect();
            let (tablespace, database) = directory;
            tracing::info!(tablespace, database, ?files, bytes, "dropped orphaned relations");
        }
        Ok(())
    }

    fn drop_directory(&self, session: &mut Session, directory: Directory) -> anyhow::Result<()> {
        let any_file = self.path(directory, 1);
        let is_local = Path::new(any_file.as_str()).parent().is_some_and(Path::exists);
        self.worker.emit(1)?;
        if self.decide(|orphans, existing| orphans.release(existing, directory))? && is_local {
            let (tablespace, database) = directory;
            session.run(Command::DropDirectory { tablespace, database })?;
            tracing::info!(tablespace, database, "dropped an orphaned database directory");
        }
        Ok(())
    }

    /// Changes the suspects, unless they are those of a later start.
    fn decide<T>(&self, change: impl FnOnce(&mut Orphans, Existing<'_>) -> T) -> anyhow::Result<T> {
        let Router { catalog, riders, .. } = &mut *self.shared.router_mut();
        let (orphans, existing) = riders.orphans_in(catalog);
        ensure!(orphans.starts() == self.starts, "PostgreSQL has restarted meanwhile");
        Ok(change(orphans, existing))
    }

    fn path(&self, (tablespace, database): Directory, relation: u32) -> seam::PathText {
        self.instance.data(&SegmentName {
            tablespace,
            database,
            relation,
            ..SegmentName::default()
        })
    }

    fn bytes_of(&self, relations: &[Rel]) -> u64 {
        let router = self.shared.router();
        let blocks = relations.iter().filter_map(|rel| router.catalog.blocks(*rel, Fork::Main));
        blocks.map(u64::from).sum::<u64>() * BLOCK_BYTES
    }
}
