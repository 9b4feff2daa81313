//! Loading the shim into PostgreSQL, from any path, or not starting it at all.
//!
//! The dynamic loader only warns about a library that it cannot preload, and runs the program without it.
//! Such a server would read holes as zeros and acknowledge commits that no storage node has.

use std::fs;
use std::io::ErrorKind;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use seam::Instance;

/// Link to the shim in the instance's directory, for a path that `LD_PRELOAD` cannot hold.
const LINK: &str = "preload.so";

/// Makes `command`, which runs `postgres` on the instance's data directory, load the shim.
///
/// # Errors
/// When the shim would not be loaded.
pub(super) fn apply(command: &mut Command, shim: &Path, instance: &Path) -> anyhow::Result<()> {
    let name = loadable_name(shim, instance)?;
    let prepare = |command: &mut Command| {
        command.env("LD_PRELOAD", &name).current_dir(instance.join("pgdata"));
    };
    // The shim ends a program at load time if its instance path is too long. Only a loaded shim does that.
    let mut probe = Command::new(command.get_program());
    prepare(&mut probe);
    probe.arg("--version").env(Instance::VARIABLE, "x".repeat(4096)).stdin(Stdio::null());
    let program = Path::new(command.get_program()).display();
    let output = probe.output().with_context(|| format!("cannot start {program}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && complaint.contains(Instance::VARIABLE),
        "refusing to start PostgreSQL: {program} does not load {}; check that the file is Sixfold's \
         preload library (--shim) and that its file system is not mounted noexec\n{}",
        shim.display(),
        complaint.trim()
    );
    prepare(command);
    command.env(Instance::VARIABLE, instance);
    Ok(())
}

/// The `LD_PRELOAD` of a program that works on ordinary files. The shim then only names its user (`shim` L113). The
/// path leads through the returned file, because such a program changes its working directory.
pub(crate) fn for_user_name(shim: Option<&Path>) -> anyhow::Result<(String, Option<fs::File>)> {
    let file = shim.map(fs::File::open).transpose().context("cannot open the preload library")?;
    let path =
        file.as_ref().map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
    Ok((path.unwrap_or_default(), file))
}

/// The shim's name in `LD_PRELOAD`, which is split at spaces and colons, expands `$LIB` and has no quoting.
/// A relative name starts from the data directory, where the server and the programs that it runs work.
fn loadable_name(shim: &Path, instance: &Path) -> anyhow::Result<PathBuf> {
    if !shim.as_os_str().as_encoded_bytes().iter().any(|byte| b" :$".contains(byte)) {
        return Ok(shim.to_owned());
    }
    let link = instance.join(LINK);
    if fs::read_link(&link).ok().as_deref() != Some(shim) {
        match fs::remove_file(&link) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => std::os::unix::fs::symlink(shim, &link),
        }
        .with_context(|| format!("cannot create {}", link.display()))?;
    }
    Ok(Path::new("..").join(LINK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_that_does_not_load_or_is_not_the_shim_is_refused() {
        let instance = tempfile::tempdir().expect("a directory");
        fs::create_dir(instance.path().join("pgdata")).expect("made");
        let text = instance.path().join("not a library.so");
        fs::write(&text, "text").expect("written");
        for shim in [text.as_path(), Path::new("libm.so.6")] {
            let error =
                apply(&mut Command::new("true"), shim, instance.path()).expect_err("refused");
            assert!(error.to_string().contains("refusing to start PostgreSQL"), "{error}");
        }
    }
}
