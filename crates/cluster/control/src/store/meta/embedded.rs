//! The store of a control plane that is alone: one redb file, open in one process.
//!
//! A path `TABLE/KEY` is a row of a table. What is written under a lease is in memory only: whoever holds the
//! file holds every lease, and both end with the process. So do revisions: nobody else remembers one.
//!
//! redb takes nothing more once the disk has failed it. The file is then opened again, which also shows whether
//! the last change is there.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use env::{Disk as _, RealDisk, recipes, room};
use redb::{
    Database, DatabaseError, ReadableDatabase as _, ReadableTable as _, StorageError,
    TableDefinition, TableError, TableHandle as _,
};

use super::{Compare, Lease, MetaError, MetaStore, Record, Snapshot, Write};

/// The file's name in its directory.
pub(crate) const FILE: &str = "control.redb";
/// Bytes that a new store takes at once, and as many to grow.
const ROOM: u64 = 8 << 20;
/// The revision of what was there when the file was opened.
const OPENED: u64 = 1;

/// See the module's description.
pub struct Embedded {
    path: PathBuf,
    memory: Mutex<Memory>,
    changed: Condvar,
}

struct Memory {
    /// The open file; none after a failure.
    database: Option<Database>,
    revision: u64,
    /// When each path was last written or removed, if that was since the file was opened.
    touched: BTreeMap<String, u64>,
    leases: BTreeSet<Lease>,
    leased: BTreeMap<String, (String, Lease)>,
}

impl Memory {
    fn touch(&mut self, path: &str) {
        self.touched.insert(path.to_owned(), self.revision);
    }

    fn touched(&self, path: &str) -> u64 {
        self.touched.get(path).copied().unwrap_or(OPENED)
    }
}

fn table(name: &str) -> TableDefinition<'_, &'static str, &'static str> {
    TableDefinition::new(name)
}

/// A table's name, a key, and what is to be there.
type Row = (String, String, Option<String>);

/// A path's table and key; none for what is written under a lease.
fn row(path: &str) -> Option<(&str, &str)> {
    path.split_once('/')
}

impl Embedded {
    /// Opens the file in `dir`, or makes one.
    ///
    /// # Errors
    /// When it is in use, or no such store.
    pub fn open(dir: &Path) -> anyhow::Result<Embedded> {
        durable::create_dir_all(dir)
            .map_err(std::io::Error::from)
            .with_context(|| format!("cannot create the control directory {}", dir.display()))?;
        let path = dir.join(FILE);
        if !path.exists() {
            room::require(&RealDisk, dir, ROOM, "a control plane")?;
            // It has its name once it is whole: whoever is killed meanwhile leaves nothing that cannot be opened.
            let aside = format!("{FILE}{}", recipes::ASIDE);
            recipes::remove_all(&RealDisk, dir, std::slice::from_ref(&aside))?;
            let made = Database::create(dir.join(&aside));
            drop(made.with_context(|| format!("cannot create {}", path.display()))?);
            RealDisk.rename(&dir.join(aside), &path)?;
        }
        RealDisk.sync_dir(dir)?;
        let mut database = match Database::create(&path) {
            Ok(database) => database,
            Err(DatabaseError::DatabaseAlreadyOpen) => bail!(
                "{} is in use by another control plane; stop that one or choose another --dir",
                path.display()
            ),
            Err(DatabaseError::Storage(StorageError::Io(error)))
                if error.kind() != ErrorKind::InvalidData =>
            {
                return Err(error).with_context(|| format!("cannot open {}", path.display()));
            }
            Err(error) => {
                return Err(error).with_context(|| {
                    format!("{} is not a control store; choose another --dir", path.display())
                });
            }
        };
        // Without this only what a reader happens to meet would be checked, and an earlier state could come back.
        let damaged = format!(
            "{} is damaged; move it away and run `sixfold control recover` to rebuild it from the \
             storage nodes",
            path.display()
        );
        match database.check_integrity() {
            Ok(true) => {}
            Ok(false) => bail!(damaged),
            Err(DatabaseError::Storage(StorageError::Io(error))) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
            Err(error) => return Err(error).context(damaged),
        }
        Ok(Embedded::of(database, path))
    }

    fn of(database: Database, path: PathBuf) -> Embedded {
        let (database, revision) = (Some(database), OPENED);
        let (touched, leases, leased) = Default::default();
        let memory = Mutex::new(Memory { database, revision, touched, leases, leased });
        Embedded { path, memory, changed: Condvar::new() }
    }

    /// One without a file.
    #[cfg(test)]
    pub(crate) fn in_memory() -> Embedded {
        let backend = redb::backends::InMemoryBackend::new();
        let database = Database::builder().create_with_backend(backend).expect("in memory");
        Embedded::of(database, "memory".into())
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        // Changed only after the file is, by steps that do not panic.
        env::lock(&self.memory)
    }

    /// Does something with the file. When that fails it is closed: nobody knows what became of it.
    fn with_file<T>(
        &self,
        memory: &mut Memory,
        work: impl FnOnce(&Database, &Memory) -> anyhow::Result<T>,
    ) -> Result<T, MetaError> {
        let opened = memory.database.take().map_or_else(|| Database::open(&self.path), Ok);
        let away = |error: anyhow::Error| {
            MetaError::Away(format!("{} cannot be read or written: {error:#}", self.place()))
        };
        let database = opened.map_err(|error| away(error.into()))?;
        let done = work(&database, memory).map_err(away)?;
        memory.database = Some(database);
        Ok(done)
    }

    fn change(&self, compares: &[Compare], writes: &[Write]) -> Result<Option<u64>, MetaError> {
        let mut memory = self.memory();
        let mut leases = writes.iter().filter_map(|write| write.lease);
        if let Some(ended) = leases.find(|lease| !memory.leases.contains(lease)) {
            return Err(MetaError::Refused(anyhow!("lease {} has expired", ended.0)));
        }
        let row = |write: &'_ Write| {
            let (name, key) = row(&write.path)?;
            assert!(write.lease.is_none(), "a row of a table ({}) outlives leases", write.path);
            Some((name.to_owned(), key.to_owned(), write.value.clone()))
        };
        let rows: Vec<_> = writes.iter().filter_map(row).collect();
        let done = self.with_file(&mut memory, |database, memory| {
            for compare in compares {
                if written(database, &compare.path, memory)? != compare.revision {
                    return Ok(false);
                }
            }
            if !rows.is_empty() {
                write_rows(database, &rows)?;
            }
            Ok(true)
        });
        if !done? {
            return Ok(None);
        }
        memory.revision += 1;
        for write in writes {
            memory.touch(&write.path);
            match write.value.clone().zip(write.lease) {
                Some(one) => drop(memory.leased.insert(write.path.clone(), one)),
                None => drop(memory.leased.remove(&write.path)),
            }
        }
        self.changed.notify_all();
        Ok(Some(memory.revision))
    }
}

/// The rows whose paths begin so.
fn rows(
    database: &Database,
    prefix: &str,
    memory: &Memory,
) -> anyhow::Result<BTreeMap<String, Record>> {
    let mut records = BTreeMap::new();
    let transaction = database.begin_read()?;
    for handle in transaction.list_tables()? {
        let name = format!("{}/", handle.name());
        if !name.starts_with(prefix) && !prefix.starts_with(&name) {
            continue;
        }
        for entry in transaction.open_table(table(handle.name()))?.iter()? {
            let (key, value) = entry?;
            let path = format!("{name}{}", key.value());
            if path.starts_with(prefix) {
                let revision = memory.touched(&path);
                records.insert(path, Record { value: value.value().to_owned(), revision });
            }
        }
    }
    Ok(records)
}

/// The revision at which the record at `path` was written; 0 when there is none.
fn written(database: &Database, path: &str, memory: &Memory) -> anyhow::Result<u64> {
    let is_there = match row(path) {
        None => memory.leased.contains_key(path),
        Some((name, key)) => match database.begin_read()?.open_table(table(name)) {
            Ok(table) => table.get(key)?.is_some(),
            Err(TableError::TableDoesNotExist(_)) => false,
            Err(error) => return Err(error.into()),
        },
    };
    Ok(if is_there { memory.touched(path) } else { 0 })
}

fn write_rows(database: &Database, rows: &[Row]) -> anyhow::Result<()> {
    let mut transaction = database.begin_write()?;
    transaction.set_two_phase_commit(true); // else an opening after a crash goes back, silently, from a damaged change
    for (name, key, value) in rows {
        let mut table = transaction.open_table(table(name))?;
        match value {
            Some(value) => drop(table.insert(key.as_str(), value.as_str())?),
            None => drop(table.remove(key.as_str())?),
        }
    }
    Ok(transaction.commit()?)
}

impl MetaStore for Embedded {
    fn place(&self) -> String {
        self.path.display().to_string()
    }

    fn read(&self, prefix: &str) -> Result<Snapshot, MetaError> {
        let mut memory = self.memory();
        let mut records =
            self.with_file(&mut memory, |database, memory| rows(database, prefix, memory))?;
        for (path, (value, _)) in memory.leased.iter().filter(|(path, _)| path.starts_with(prefix))
        {
            let record = Record { value: value.clone(), revision: memory.touched(path) };
            records.insert(path.clone(), record);
        }
        Ok(Snapshot { revision: memory.revision, records })
    }

    fn write(&self, compares: &[Compare], writes: &[Write]) -> Result<Option<u64>, MetaError> {
        self.change(compares, writes)
    }

    fn grant(&self, _: Duration) -> Result<Lease, MetaError> {
        let mut memory = self.memory();
        memory.revision += 1;
        let lease = Lease(memory.revision.cast_signed());
        memory.leases.insert(lease);
        Ok(lease)
    }

    fn renew(&self, lease: Lease) -> Result<bool, MetaError> {
        Ok(self.memory().leases.contains(&lease))
    }

    fn revoke(&self, lease: Lease) -> Result<(), MetaError> {
        let mut memory = self.memory();
        memory.leases.remove(&lease);
        memory.revision += 1;
        let ended = memory.leased.extract_if(.., |_, (_, under)| *under == lease);
        let ended: Vec<String> = ended.map(|(path, _)| path).collect();
        ended.iter().for_each(|path| memory.touch(path));
        self.changed.notify_all();
        Ok(())
    }

    fn wait(&self, path: &str, since: u64, patience: Duration) -> Result<(), MetaError> {
        let unchanged = |memory: &mut Memory| memory.touched(path) <= since;
        // Poisoned or not, it is over.
        drop(self.changed.wait_timeout_while(self.memory(), patience, unchanged));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::store::meta::conformance;

    #[test]
    fn it_does_what_a_store_must() {
        let dir = tempfile::tempdir().expect("a directory");
        conformance::check(&|| Arc::new(Embedded::open(dir.path()).expect("opened")));
    }

    /// A disk that fails when it is told to.
    #[derive(Debug, Default)]
    struct Failing(redb::backends::InMemoryBackend, Arc<AtomicBool>);

    impl Failing {
        fn check(&self) -> Result<(), redb::BackendError> {
            match self.1.load(Ordering::SeqCst) {
                true => Err(std::io::Error::from(ErrorKind::StorageFull).into()),
                false => Ok(()),
            }
        }
    }

    impl redb::StorageBackend for Failing {
        fn len(&self) -> Result<u64, redb::BackendError> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
            self.0.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
            self.check().and_then(|()| self.0.set_len(len))
        }

        fn sync_data(&self) -> Result<(), redb::BackendError> {
            self.check().and_then(|()| self.0.sync_data())
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
            self.check().and_then(|()| self.0.write(offset, data))
        }
    }

    #[test]
    fn a_disk_that_failed_ends_no_store_and_whether_a_change_is_there_is_not_claimed() {
        let dir = tempfile::tempdir().expect("a directory");
        let put = |value: &str| [Write::put("a/b", value.to_owned())];
        let kept = Embedded::open(dir.path()).expect("new");
        kept.write(&[], &put("kept")).expect("written");
        drop(kept);
        let fails = Arc::new(AtomicBool::new(false));
        let disk = Failing(redb::backends::InMemoryBackend::new(), Arc::clone(&fails));
        let database = Database::builder().create_with_backend(disk).expect("in memory");
        let store = Embedded::of(database, dir.path().join(FILE));
        let lease = store.grant(Duration::ZERO).expect("granted");
        fails.store(true, Ordering::SeqCst);
        assert!(matches!(store.write(&[], &put("lost")), Err(MetaError::Away(_))));
        // What is read now is the file's, and it can be written.
        assert_eq!(store.read("a/").expect("read").records["a/b"].value, "kept");
        store.write(&[], &put("new")).expect("written");
        assert!(store.renew(lease).expect("answers"));
    }

    #[test]
    fn a_store_in_use_and_a_file_that_is_none_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Embedded::open(dir.path()).expect("new");
        let error = Embedded::open(dir.path()).err().expect("in use");
        assert!(error.to_string().contains("in use"), "{error}");
        drop(store);
        fs::write(dir.path().join(FILE), vec![7; 8192]).expect("written");
        assert!(Embedded::open(dir.path()).is_err());
    }

    #[test]
    fn a_record_that_has_changed_by_itself_is_not_believed() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Embedded::open(dir.path()).expect("new");
        for epoch in 10..60 {
            let value = format!("epoch {epoch}");
            store.write(&[], &[Write::put(&format!("a/{epoch}"), value)]).expect("written");
        }
        let written = store.read("").expect("read").records;
        drop(store);
        let whole = fs::read(dir.path().join(FILE)).expect("read");
        let (mut noticed, sought) = (0, b"epoch 59");
        for offset in (0..whole.len()).filter(|at| whole[*at..].starts_with(sought)) {
            let mut spoilt = whole.clone();
            spoilt[offset + sought.len() - 1] ^= 1;
            fs::write(dir.path().join(FILE), spoilt).expect("written");
            match Embedded::open(dir.path()) {
                Ok(store) => assert_eq!(store.read("").expect("read").records, written),
                Err(error) => noticed += usize::from(error.to_string().contains("is damaged")),
            }
        }
        assert!(noticed > 0, "its page is not checked");
    }
}
