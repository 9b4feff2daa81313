//! Plants one bug after another into a copy of the sources, in the store below the protocol, in backup or in management, and demands
//! that a simulator notices each. (Bugs of the protocol's decisions need no copy: `protocol::Rules`.)

mod management;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// What a copy needs to be a workspace.
const SOURCES: [&str; 7] =
    ["Cargo.toml", "Cargo.lock", ".cargo", "crates", "tests", "benches", "xtask"];

/// The tests that run the backup against its model: a bucket that loses objects or lists too few, steps of the clock,
/// failing requests, and lazy restores. Some need more seeds than they usually have. Each goes first for the bugs whose
/// names contain its word, because a simulation that finds nothing takes minutes.
const BACKUP_SIMULATIONS: [(&str, Option<&str>, &str); 4] = [
    ("incremental::losses", Some("12"), "object"),
    ("incremental::clocks", Some("12"), "clock"),
    ("incremental::simulation", None, "save"),
    ("incremental::lazy_copies", None, "lazy"),
];

/// A line of code made wrong.
struct Plant {
    name: &'static str,
    file: &'static str,
    from: &'static str,
    to: &'static str,
}

impl Plant {
    /// Whether one of the backup's own simulations looks for it.
    fn is_in_backup(&self) -> bool {
        self.file.starts_with("crates/storage/backup/") || self.name.starts_with("a lazy restore")
    }
}

const PLANTS: [Plant; 47] = [
    Plant {
        name: "a block's checksum is not looked at",
        file: "crates/storage/segstore/src/pages/block.rs",
        from: "if *crc != self.crc(offset, &block).to_le_bytes() {",
        to: "if false && *crc != self.crc(offset, &block).to_le_bytes() {",
    },
    Plant {
        name: "a log unit's checksum is not looked at",
        file: "crates/storage/segstore/src/log/unit.rs",
        from: "if crc32c::crc32c_append(seed(incarnation, self.at), body) != self.body_crc {",
        to: "if false {",
    },
    Plant {
        name: "appends are not durable",
        file: "crates/storage/segstore/src/log/ring.rs",
        from: "self.active.file.write_at_durable(self.at.offset,",
        to: "self.active.file.write_at(self.at.offset,",
    },
    Plant {
        name: "page files are not synced",
        file: "crates/common/env/src/recipes.rs",
        from: "release_excess(file)?;\n    file.sync()?;",
        to: "release_excess(file)?;",
    },
    Plant {
        name: "a manifest's new name is not synced",
        file: "crates/common/env/src/recipes.rs",
        from: "disk.rename(&aside, path)?;\n    disk.sync_dir(parent(path))",
        to: "disk.rename(&aside, path)",
    },
    Plant {
        name: "a life of the log goes while it is needed",
        file: "crates/storage/segstore/src/log/ring.rs",
        from: "self.oldest_needed = self.oldest_needed.max(life + 1);",
        to: "self.oldest_needed = self.oldest_needed.max(life + 2);",
    },
    Plant {
        name: "what an opening believes it does not make durable",
        file: "crates/storage/segstore/src/log/ring.rs",
        from: "for (life, offset, bytes) in &tail.last {",
        to: "for (life, offset, bytes) in tail.last.iter().take(0) {",
    },
    Plant {
        name: "spare files are believed to be durable",
        file: "crates/storage/segstore/src/log/ring.rs",
        from: "for file in &spare {",
        to: "for file in spare.iter().take(0) {",
    },
    Plant {
        name: "a damaged segment stays full",
        file: "crates/storage/segstore/src/store/recover.rs",
        from: "        if self.damage.is_some() || self.index.promised.is_some() {\n            self.index.state.full = false;",
        to: "        if self.damage.is_some() || self.index.promised.is_some() {",
    },
    Plant {
        name: "an earlier copy of a directory is believed",
        file: "crates/storage/segstore/src/segment/inventory.rs",
        from: "manifest.origin == self.origin && manifest.generation >= self.generation",
        to: "manifest.generation >= 1",
    },
    Plant {
        name: "a scrub passes page files by",
        file: "crates/storage/segstore/src/repair/scrub.rs",
        from: "let waiting = local_files(&segment).iter().map(Arc::downgrade).collect();",
        to: "let waiting = VecDeque::new();",
    },
    Plant {
        name: "a mend leaves out what peers gave",
        file: "crates/storage/segstore/src/compaction/merge.rs",
        from: "versions.splice(..0, page);",
        to: "drop(page);",
    },
    Plant {
        name: "a copied file is not verified",
        file: "crates/storage/segstore/src/copy/install.rs",
        from: "        whole.verify_written()?;\n",
        to: "",
    },
    // That a copy voids what its history voids no world can notice: copies are made only by the history that
    // the segment follows already. The store's own tests do (`hydrate.rs`).
    Plant {
        name: "a copy takes back what was flushed meanwhile",
        file: "crates/storage/segstore/src/copy/install.rs",
        from: "        if flushed < here {",
        to: "        if false {",
    },
    Plant {
        name: "versions below the horizon are answered for",
        file: "crates/storage/segstore/src/compaction/merge.rs",
        from: "let horizon = self.low_water.max(read_point);",
        to: "let horizon = read_point;",
    },
    Plant {
        name: "what is not durable is flushed",
        file: "crates/storage/segstore/src/index/segment_index.rs",
        from: ".fold(self.state.vdl.end, Lsn::min);",
        to: ".fold(Lsn::MAX, Lsn::min);",
    },
    Plant {
        name: "a flush into the base leaves out its deletions",
        file: "crates/storage/segstore/src/background/flush.rs",
        from: "deletes: flush.deletes.clone(),",
        to: "deletes: Vec::new(),",
    },
    Plant {
        name: "a slice is read beyond its range",
        file: "crates/storage/segstore/src/pages/meta.rs",
        from: "keys.start.max(from)..slice",
        to: "keys.start.min(from).min(PageKey::MIN)..slice",
    },
    Plant {
        name: "a backup's replay forgets the groups that are not saved",
        file: "crates/storage/backup/src/archive/incremental/saving.rs",
        from: "(replay.unwrap_or(series.last), self.encrypts);",
        to: "(series.last, self.encrypts);",
    },
    Plant {
        name: "a backup's save counts for log that it lacks",
        file: "crates/storage/backup/src/archive/incremental/saving.rs",
        from: "stretches.retain(|stretch| stretch.last > flushed.max(through));",
        to: "stretches.clear();",
    },
    Plant {
        name: "a backup's save is used for a position before it",
        file: "crates/storage/backup/src/format/save_table.rs",
        from: ".filter(|save| save.from <= position);",
        to: ".filter(|save| save.replay.end <= position);",
    },
    Plant {
        name: "a backup's collector takes files that the first save shares",
        file: "crates/storage/backup/src/archive/incremental/collect_saves.rs",
        from: "saves: firsts.chain(&self.snapshots)",
        to: "saves: firsts.take(0).chain(&self.snapshots)",
    },
    Plant {
        name: "a clone from a backup leaves out the part after a save",
        file: "crates/storage/backup/src/restore/bucket_clone.rs",
        from: "|save| reached <= save.flushed)",
        to: "|save| record.span.start <= save.flushed)",
    },
    Plant {
        name: "a lazy restore counts a copy with remote files",
        file: "crates/cluster/registry/src/dependency.rs",
        from: "matches!(self, CopyState::Local | CopyState::Untold)",
        to: "self != CopyState::Unknown",
    },
    Plant {
        name: "a lazy restore gives a local copy's slot to a remote one",
        file: "crates/cluster/registry/src/dependency.rs",
        from: "departure == Departure::Silent && member == CopyState::Remote",
        to: "member != CopyState::Unknown",
    },
    Plant {
        name: "a lazy restore does without its backup once one copy is local",
        file: "crates/cluster/registry/src/dependency.rs",
        from: "copies.any(|copy| copy != CopyState::Local)",
        to: "copies.all(|copy| copy != CopyState::Local)",
    },
    Plant {
        name: "a lazy restore is repaired from a remote copy beside a local one",
        file: "crates/storage/segstore/src/seed/peers.rs",
        from: "if takes_remote && others",
        to: "if false && others",
    },
    Plant {
        name: "a lazy restore replaces local files by remote ones",
        file: "crates/storage/segstore/src/copy/changes.rs",
        from: "if is_local && takes_remote_files(own, source) {",
        to: "if false {",
    },
    Plant {
        name: "a lazy restore does not copy a peer that has finished",
        file: "crates/storage/segstore/src/seed/peers.rs",
        from: "let furthest = local.max();",
        to: "let furthest = local.max().filter(|_| false);",
    },
    Plant {
        name: "a lazy restore gives pages up without every member's answer",
        file: "crates/storage/segstore/src/seed/peers.rs",
        from: "lacking == peers.count()",
        to: "lacking == holders.len()",
    },
    Plant {
        name: "a lazy restore takes a peer's timeout for an answer",
        file: "crates/storage/segstore/src/seed/peers.rs",
        from: "usize::from(why == GONE)",
        to: "1",
    },
    Plant {
        name: "a lazy restore takes an unmounted directory for a loss",
        file: "crates/storage/backup/src/restore/download.rs",
        from: "matches!(bucket.get(OWNER), Ok(Some(_)))",
        to: "true",
    },
    Plant {
        name: "a lazy restore loses its pin when the clock jumps",
        file: "crates/storage/backup/src/archive/incremental/delete.rs",
        from: "let keeps_pins = dependencies.iter().any(",
        to: "let keeps_pins = dependencies.iter().take(0).any(",
    },
    Plant {
        name: "a backup keeps the latest time after a step of the clock",
        file: "crates/storage/backup/src/format/steps.rs",
        from: "(self.from, self.through, self.committed) = (from, Time(0), Time(0));",
        to: "self.committed = Time(0);",
    },
    Plant {
        name: "a backup offers a moment that came twice",
        file: "crates/storage/backup/src/format/periods.rs",
        from: "if other_at == at || !other.1.has_moments() || agree(own, other) {",
        to: "if true {",
    },
    Plant {
        name: "a backup does not notice a step of the writer's clock",
        file: "crates/storage/backup/src/archive/clock.rs",
        from: "let is_ahead = latest.since(now) > TOLERANCE;",
        to: "let is_ahead = false;",
    },
    Plant {
        name: "a backup of 0.4.0 is not searched for steps of the clock",
        file: "crates/storage/backup/src/format/steps.rs",
        from: "if is_stale || found.clock.last.is_some() {",
        to: "if false {",
    },
    Plant {
        name: "a backup's snapshot does not wait for the log",
        file: "crates/storage/backup/src/archive/incremental/dispatch.rs",
        from: "let seen = self.tail.reader.cluster.uptime();",
        to: "let seen = Time(0);",
    },
    Plant {
        name: "a backup's pin ends when the clock jumps",
        file: "crates/storage/backup/src/layers/pin.rs",
        from: "(None, _) if age > PIN_LEASE =>",
        to: "_ if age > PIN_LEASE =>",
    },
    Plant {
        name: "a backup's retention goes by the clock",
        file: "crates/storage/backup/src/archive/incremental/coordinator.rs",
        from: "self.steady.plus(reading.uptime.since(last).min(STEP_MAX));",
        to: "self.steady.max(reading.wall);",
    },
    Plant {
        name: "a backup publishes an index without looking for its objects",
        file: "crates/storage/backup/src/archive/incremental/task.rs",
        from: "    check_before_publishing(objects, previous, root)?;\n",
        to: "",
    },
    Plant {
        name: "a backup goes on from an index that has lost objects",
        file: "crates/storage/backup/src/archive/incremental/presence.rs",
        from: "damage(objects, check_recent(objects, &newest))? else {",
        to: "None::<String> else {",
    },
    Plant {
        name: "a backup takes a snapshot again that an older copy lacks",
        file: "crates/storage/backup/src/archive/incremental/presence.rs",
        from: "snapshots.keys().map(String::as_str).collect(), mark)?;",
        to: "snapshots.keys().take(0).map(String::as_str).collect(), mark)?;",
    },
    Plant {
        name: "a backup's collector deletes from an older copy",
        file: "crates/storage/backup/src/layers/objects.rs",
        from: "            self.check_index(index)?;\n",
        to: "",
    },
    Plant {
        name: "a backup's collector takes the log of a restore",
        file: "crates/storage/backup/src/archive/incremental/collect.rs",
        from: "Kind::Log => pinned.log.contains(&id),",
        to: "Kind::Log => false,",
    },
    Plant {
        name: "a backup believes one listing",
        file: "crates/storage/backup/src/bucket/listed_twice.rs",
        from: "[list()?, list()?].concat()",
        to: "list()?",
    },
    Plant {
        name: "a backup forgets a snapshot that one listing lacks",
        file: "crates/storage/backup/src/archive/incremental/task.rs",
        from: "for name in known - &listed {",
        to: "for name in known - known {",
    },
];

/// Complaints about bugs that were not noticed within so many seeds, of those whose names contain a word.
pub fn run(root: &Path, seeds: u64, word: &str) -> Result<Vec<String>> {
    let copy = root.join("target/plants/sources");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    fs::create_dir_all(&copy)?;
    for name in SOURCES {
        copy_all(&root.join(name), &copy.join(name)).with_context(|| format!("copying {name}"))?;
    }
    let mut complaints = management::run(&copy, word)?;
    let plants = PLANTS.iter().filter(|plant| plant.name.contains(word));
    for is_backup in plants.clone().map(Plant::is_in_backup).collect::<BTreeSet<_>>() {
        if let Some(why) = play(&copy, "", is_backup, seeds.min(300))? {
            return Ok(vec![format!("nothing is planted, and yet: {why}")]);
        }
    }
    for plant in plants {
        let path = copy.join(plant.file);
        let sound = fs::read_to_string(&path).with_context(|| plant.file)?;
        let places = sound.matches(plant.from).count();
        ensure!(places == 1, "\"{}\": {} has its line {places} times", plant.name, plant.file);
        fs::write(&path, sound.replacen(plant.from, plant.to, 1))?;
        match play(&copy, plant.name, plant.is_in_backup(), seeds)? {
            Some(what) => println!("{}: noticed: {what}", plant.name),
            None => complaints.push(format!("{}: not noticed in {seeds} seeds", plant.name)),
        }
        fs::write(&path, sound)?;
    }
    Ok(complaints)
}

/// A cargo command for the copy, which builds in a directory beside it.
fn cargo_in(copy: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(["--quiet", "--locked"]).args(arguments).current_dir(copy);
    command.env("CARGO_TARGET_DIR", copy.with_file_name("build")).env("RUSTFLAGS", "-Awarnings");
    command
}

/// Builds one of the copy's simulators and runs it; the first failure, shortened.
fn play(copy: &Path, bug: &str, is_backup: bool, seeds: u64) -> Result<Option<String>> {
    let target = copy.with_file_name("build");
    let cargo = |arguments: &[&str]| cargo_in(copy, arguments);
    let backup = ["test", "-p", "sixfold-backup", "--test", "backup_it"];
    let built = match is_backup {
        true => cargo(&backup).arg("--no-run").status()?,
        false => cargo(&["build", "-p", "sixfold-sim"]).status()?,
    };
    ensure!(built.success(), "the planted copy in {} does not compile", copy.display());
    let first_failure = |command: &mut Command,
                         is_failure: fn(&str) -> bool|
     -> Result<Option<String>> {
        let said = command.output().context("the simulator")?.stdout;
        let said = String::from_utf8_lossy(&said);
        Ok(said.lines().find(|line| is_failure(line)).map(|line| line.chars().take(160).collect()))
    };
    if !is_backup {
        let mut simulator = Command::new(target.join("debug/sixfold-sim"));
        simulator.args(["--seeds", &seeds.to_string()]);
        return first_failure(&mut simulator, |line| line.starts_with("seed "));
    }
    let mut simulations = BACKUP_SIMULATIONS;
    simulations.sort_by_key(|(.., word)| !bug.contains(word));
    for (tests, seeds, _) in simulations {
        let mut command = cargo(&backup);
        command.arg(tests).envs(seeds.map(|count| ("SIXFOLD_BACKUP_SEEDS", count)));
        let failure = first_failure(&mut command, |line| line.contains("panicked at"))?;
        if failure.is_some() {
            return Ok(failure);
        }
    }
    Ok(None)
}

fn copy_all(from: &Path, to: &Path) -> Result<()> {
    if from.is_file() {
        fs::copy(from, to)?;
        return Ok(());
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy_all(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line that was rewritten leaves its plant behind, which nobody sees before `make plants` is run.
    #[test]
    fn every_plant_finds_its_line_once() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("in the workspace");
        for plant in &PLANTS {
            let sound = fs::read_to_string(root.join(plant.file)).expect(plant.file);
            let places = sound.matches(plant.from).count();
            assert_eq!(places, 1, "\"{}\" in {}", plant.name, plant.file);
        }
    }
}
