//! Periods on the instance's disk, in one file for each hour (rule I3).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::period::Period;

pub const RETENTION_SECONDS: u64 = 7 * 24 * HOUR;
const HOUR: u64 = 3600;
const DETAILED_BYTES_MAX: u64 = 1 << 20;

/// The period that has not ended yet. The seconds before a crash are the ones that people look for.
const UNFINISHED: &str = "unfinished.json";

pub(crate) fn save_unfinished(dir: &Path, period: &Period) -> io::Result<()> {
    // volatile: a history of samples, whose reader skips what is damaged
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Truncating a file would make ext4 flush it.
    let mut file =
        OpenOptions::new().create(true).write(true).truncate(false).open(dir.join(UNFINISHED))?;
    file.write_all(&serde_json::to_vec(period)?)
}

pub(crate) fn unfinished(dir: &Path) -> Option<Period> {
    serde_json::Deserializer::from_slice(&fs::read(dir.join(UNFINISHED)).ok()?)
        .into_iter()
        .next()?
        .ok()
}

fn file(dir: &Path, hour: u64) -> PathBuf {
    dir.join(format!("{hour}.jsonl"))
}

#[derive(Default)]
pub(crate) struct Writer {
    hour: u64,
    /// The statements whose text that hour's file has.
    described: BTreeSet<String>,
}

impl Writer {
    pub fn append(&mut self, dir: &Path, mut period: Period) -> io::Result<()> {
        let hour = period.time / HOUR;
        // volatile: a history of samples, whose reader skips what is damaged
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        fs::remove_file(dir.join(UNFINISHED)).ok(); // an idle period has none
        if hour != self.hour {
            *self = Writer { hour, ..Writer::default() };
            expire(dir, hour)?;
        }
        let mut file = OpenOptions::new().create(true).append(true).open(file(dir, hour))?;
        if file.metadata()?.len() > DETAILED_BYTES_MAX {
            period.trim(0);
        }
        let known = period.statements.iter_mut().filter(|(id, _)| self.described.contains(*id));
        known.for_each(|(_, usage)| usage.text.clear());
        // The line break comes first, and so also ends a line that was written in part.
        file.write_all(format!("\n{}", serde_json::to_string(&period)?).as_bytes())?;
        self.described.extend(period.statements.into_keys());
        Ok(())
    }
}

fn expire(dir: &Path, now: u64) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let hour = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok());
        if hour.is_some_and(|hour| hour.abs_diff(now) > RETENTION_SECONDS / HOUR) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// The periods that begin in this range, oldest first.
pub(crate) fn read(dir: &Path, times: std::ops::Range<u64>) -> impl Iterator<Item = Period> {
    (times.start / HOUR..=times.end / HOUR).flat_map(move |hour| {
        let bytes = fs::read(file(dir, hour)).unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');
        let mut periods: Vec<Period> =
            lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();
        let mut texts = BTreeMap::new();
        for (id, usage) in periods.iter_mut().flat_map(|period| &mut period.statements) {
            usage.text = texts.entry(id).or_insert_with(|| usage.text.clone()).clone();
        }
        periods.retain(|period| times.contains(&period.time));
        periods
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::period::Usage;

    #[test]
    fn a_week_survives_restarts_and_torn_lines_and_older_hours_go() -> io::Result<()> {
        let (scratch, usage) =
            (tempfile::tempdir()?, Usage { text: "select ?".into(), ..Usage::default() });
        let (dir, mut writer) = (scratch.path(), Writer::default());
        let at = |time| Period {
            time,
            statements: [("a".into(), usage.clone())].into(),
            ..Period::default()
        };
        writer.append(dir, at(HOUR))?;
        OpenOptions::new().append(true).open(file(dir, 1))?.write_all(b"\n{\"time\":36")?;
        writer.append(dir, at(HOUR + 10))?;
        let last = HOUR + RETENTION_SECONDS;
        Writer::default().append(dir, at(last))?;
        assert_eq!(Vec::from_iter(read(dir, HOUR + 10..last + 1)), [at(HOUR + 10), at(last)]);
        Writer::default().append(dir, at(last + HOUR))?;
        assert_eq!(read(dir, 0..last).count(), 0);
        Ok(())
    }
}
