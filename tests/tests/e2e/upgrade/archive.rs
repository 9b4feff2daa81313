//! The archives in `tests/released`: tar, compressed with zstd. One that is elsewhere is named by its absolute path.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::{released_file, scratch};

/// Six copies of nearly the same bytes must lie within the compressor's window.
const WINDOW_LOG: u32 = 29;

/// Writes these members of `dir`, without the paths that match a pattern in `left_out`.
pub fn pack(archive: &str, dir: &Path, members: &[&str], left_out: &[&str]) -> Result<()> {
    let mut tar = Command::new("tar")
        .args(["--create", "--sort=name", "--mtime=@0"])
        .args(["--owner=0", "--group=0", "--numeric-owner"])
        .args(left_out.iter().map(|path| format!("--exclude={path}")))
        .args(members)
        .current_dir(dir)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut encoder = zstd::Encoder::new(File::create(released_file(archive))?, 12)?;
    encoder.window_log(WINDOW_LOG)?;
    encoder.long_distance_matching(true)?;
    std::io::copy(tar.stdout.as_mut().context("piped")?, &mut encoder)?;
    encoder.finish()?;
    ensure!(tar.wait()?.success(), "tar failed");
    Ok(())
}

/// A new directory with one member of an archive.
pub fn unpack(archive: &str, member: &str) -> Result<tempfile::TempDir> {
    let dir = scratch()?;
    let mut tar = Command::new("tar")
        .args(["--extract", "--no-same-owner", "--touch", member])
        .current_dir(dir.path())
        .stdin(Stdio::piped())
        .spawn()?;
    let file = File::open(released_file(archive)).with_context(|| archive.to_owned())?;
    let mut decoder = zstd::Decoder::new(file)?;
    decoder.window_log_max(WINDOW_LOG)?;
    std::io::copy(&mut decoder, &mut tar.stdin.take().context("piped")?)?;
    ensure!(tar.wait()?.success(), "tar failed");
    Ok(dir)
}
