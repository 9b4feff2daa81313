//! Deletes the half-written objects that a crash leaves in a directory backup (rule B240).
//!
//! An object is written as `NAME#NUMBER` and then renamed, and no listing shows such a file. Deleting one that is still
//! being written only makes that write fail.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use types::VolumeId;

use crate::bucket::{Bucket, Location};
use crate::format::id::{Id, Kind};

/// Far longer than any write takes.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// The folders that only archivers write to.
const OF_ARCHIVERS: [&str; 5] = ["chunks", "deltas", "index", "log", "manifests"];

/// Deletes those of archivers before this generation, and any that are old. A failure costs only space.
pub(super) fn remove(bucket: &dyn Bucket, volume: VolumeId, generation: u64) {
    let Ok(Location::Directory(root)) = bucket.to_string().parse() else { return };
    let indexes = root.join(Kind::Index.of(volume));
    if let Some(Err(error)) = indexes.parent().map(|top| remove_below(top, generation)) {
        tracing::warn!(%volume, %error, "cannot delete the backup's half-written objects");
    }
}

fn remove_below(dir: &Path, generation: u64) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        match visit(dir, &entry?, generation) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn visit(dir: &Path, entry: &fs::DirEntry, generation: u64) -> io::Result<()> {
    if entry.file_type()?.is_dir() {
        return remove_below(&entry.path(), generation);
    }
    let name = entry.file_name();
    let Some(object) = name.to_str().and_then(staged_object) else { return Ok(()) };
    let is_archivers = OF_ARCHIVERS.iter().any(|folder| dir.ends_with(folder))
        || dir.parent().is_some_and(|groups| groups.ends_with("pages"));
    let is_abandoned = is_archivers
        && Id::parse(object).is_some_and(|id| id.generation < generation)
        || entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER);
    if is_abandoned { fs::remove_file(entry.path()) } else { Ok(()) }
}

/// The object that a file of this name was to become.
fn staged_object(name: &str) -> Option<&str> {
    let (object, number) = name.split_once('#')?;
    (!number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())).then_some(object)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::bucket::Store;

    #[test]
    fn what_an_earlier_generation_or_a_command_left_goes_and_a_write_under_way_stays() {
        let scratch = tempfile::tempdir().expect("a directory");
        let store = Store::open(&Location::Directory(scratch.path().to_owned())).expect("opened");
        let volume = VolumeId(7);
        let key = |generation| Kind::Chunks.key(volume, Id { generation, number: 5 });
        let other = Kind::Index.of(volume).replace("index", "snapshots");
        let (old, new) = (SystemTime::now() - 2 * ABANDONED_AFTER, SystemTime::now());
        let files = [
            (format!("{}#1", key(1)), new, false),
            (format!("{other}/monday#12"), old, false),
            (format!("{}#1", key(2)), new, true),
            (format!("{other}/tuesday#1"), new, true),
            (format!("{other}/a#b"), old, true),
            (key(1), old, true),
        ];
        for (name, time, _) in &files {
            let path = scratch.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::File::create(path).and_then(|file| file.set_modified(*time)).expect("written");
        }
        remove(&store, volume, 2);
        for (name, _, stays) in files {
            assert_eq!(scratch.path().join(&name).exists(), stays, "{name}");
        }
    }
}
