//! What makes test clusters cheap: small hot-log files, a cached `initdb`, fewer rounds. `make test-full`
//! turns all of it off.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::tools::pg_bin;

/// Stands in for `initdb`: the real one runs once for each choice of arguments, locale and time zone,
/// and later calls copy what it made.
const CACHED_INITDB: &str = r#"#!/bin/bash
set -euo pipefail
here=$(dirname "$0") data= others=() all=("$@")
while (($#)); do
  if [ "$1" = -D ]; then data=$2; shift; else others+=("$1"); fi
  shift
done
real=$(readlink "$here/initdb.real")
[ -n "$data" ] || exec "$real" "${all[@]}"
key=$({ printf '%s\n' "$real" "${others[@]}" "$EUID"; env | sed -nE '/^(LANG|LC_|TZ|PG)/p' | sort; } | md5sum)
cached=$here/../initdb-${key%% *}
[ ! -d "$cached" ] || exec cp -aT "$cached" "$data"
"$real" "${all[@]}"
cp -a "$data" "$cached.$$"
mv -T "$cached.$$" "$cached" 2>/dev/null || rm -rf "$cached.$$"
"#;

/// Whether this is `make test-full`.
#[must_use]
pub fn is_full_run() -> bool {
    std::env::var_os("SIXFOLD_TEST_FULL").is_some()
}

/// Whether this is `make test`.
pub(super) fn is_quick_run() -> bool {
    cache().is_some()
}

/// How often to repeat something: `quick` times in `make test`, `full` times in `make test-full`.
#[must_use]
pub fn rounds<T>(quick: T, full: T) -> T {
    if is_full_run() { full } else { quick }
}

/// Where the tests of one `make test` keep what they share; none in any other run.
fn cache() -> Option<PathBuf> {
    std::env::var_os("SIXFOLD_TEST_CACHE").map(PathBuf::from)
}

/// Environment of storage nodes. With the default size, six nodes zero 600 MB before they do anything.
pub(super) fn node_environment() -> Option<(&'static str, &'static str)> {
    is_quick_run().then_some(("SIXFOLD_LOG_FILE_SIZE", "4MB"))
}

/// A directory of PostgreSQL's programs whose `initdb` is cached. Its databases all have the same
/// system identifier.
pub(super) fn programs_with_cached_initdb() -> Result<Option<PathBuf>> {
    let Some(cache) = cache() else { return Ok(None) };
    let programs = cache.join(format!("bin{}", pg_bin().display()).replace('/', "-"));
    if !programs.exists() {
        let new = tempfile::tempdir_in(&cache)?;
        fill(new.path())?;
        // Another test may have been faster.
        if let Err(error) = fs::rename(new.path(), &programs)
            && !programs.exists()
        {
            return Err(error).with_context(|| format!("create {}", programs.display()));
        }
    }
    Ok(Some(programs))
}

fn fill(dir: &Path) -> Result<()> {
    let real = pg_bin();
    for entry in fs::read_dir(&real).with_context(|| format!("list {}", real.display()))? {
        let entry = entry?;
        let name = entry.file_name();
        symlink(
            entry.path(),
            dir.join(if name == "initdb" { "initdb.real".into() } else { name }),
        )?;
    }
    fs::write(dir.join("initdb"), CACHED_INITDB)?;
    for path in [dir, &dir.join("initdb")] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// The median and the range of the rounds' times.
///
/// # Errors
/// When there are none.
pub fn spread(mut times: Vec<std::time::Duration>) -> anyhow::Result<String> {
    times.sort();
    let Some((least, most)) = times.first().zip(times.last()) else { anyhow::bail!("no rounds") };
    Ok(format!("median {:.2?}, from {least:.2?} to {most:.2?}", times[times.len() / 2]))
}
