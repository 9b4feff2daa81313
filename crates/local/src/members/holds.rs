//! Holds: files that tell the agent to leave one of its processes down (rule V1). They work while the control plane is down.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use installation::runner::Spawn;

use crate::directory::layout::Layout;

const EXTENSION: &str = "held";
const LOCKED_WITHIN: Duration = Duration::from_secs(20);

fn file(layout: &Layout, name: &str) -> PathBuf {
    layout.run().join(format!("{name}.{EXTENSION}"))
}

/// Orders a hold and a start: whoever has placed the hold finds every process that the agent has started.
fn lock(layout: &Layout) -> anyhow::Result<File> {
    let run = layout.run();
    let dir = File::open(&run).with_context(|| format!("cannot open {}", run.display()))?;
    let begun = Instant::now();
    while dir.try_lock().is_err() {
        ensure!(
            begun.elapsed() < LOCKED_WITHIN,
            "{} stays locked; is the agent suspended?",
            run.display()
        );
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(dir)
}

pub(crate) fn is_held(layout: &Layout, name: &str) -> bool {
    file(layout, name).exists()
}

pub(crate) fn hold(layout: &Layout, name: &str) -> anyhow::Result<()> {
    let (_lock, path) = (lock(layout)?, file(layout, name));
    // volatile: the next `dev up` removes it
    File::create(&path).map(drop).with_context(|| format!("cannot create {}", path.display()))
}

pub(crate) fn release(layout: &Layout, name: &str) -> anyhow::Result<()> {
    let path = file(layout, name);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", path.display())),
    }
}

pub(crate) fn release_all(layout: &Layout) -> anyhow::Result<()> {
    let paths = fs::read_dir(layout.run()).into_iter().flatten().flatten().map(|file| file.path());
    for path in paths.filter(|path| path.extension().is_some_and(|found| found == EXTENSION)) {
        release(layout, &path.file_stem().unwrap_or_default().to_string_lossy())?;
    }
    Ok(())
}

/// Starts a process unless it is held, and writes its pid file.
pub(crate) fn launch(layout: &Layout, name: &str, spawn: Spawn<'_>) -> anyhow::Result<()> {
    let _lock = lock(layout)?;
    if is_held(layout, name) {
        return Ok(());
    }
    spawn()?.write_file(&layout.pid_file(name))
}
