//! Where a process gets its master keys: a file, or the output of a command.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

use zeroize::Zeroizing;

use crate::error::KeyError;
use crate::master::MasterKeys;

const CONTENT_BYTES_MAX: usize = 16 << 10;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

static CONFIGURED: OnceLock<KeySource> = OnceLock::new();

/// Makes `source` this process's source of master keys. Only the first call counts.
pub fn configure(source: KeySource) {
    CONFIGURED.get_or_init(|| source);
}

/// This process's source of master keys; `None` if it does not encrypt.
#[must_use]
pub fn configured() -> Option<&'static KeySource> {
    CONFIGURED.get()
}

/// Where master keys come from. A command's text is never displayed: it may contain a token.
#[derive(Clone, PartialEq, Eq)]
pub enum KeySource {
    /// A file that other users cannot access.
    File(PathBuf),
    /// A shell command that prints the keys.
    Command(String),
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeySource::File(path) => write!(f, "master key file {}", path.display()),
            KeySource::Command(_) => f.write_str("master key command"),
        }
    }
}

impl fmt::Debug for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl KeySource {
    /// Reads the file or runs the command.
    ///
    /// # Errors
    /// When that fails or gives no valid keys.
    pub fn load(&self) -> Result<MasterKeys, KeyError> {
        let content = match self {
            KeySource::File(path) => read_file(path),
            KeySource::Command(command) => run(command, COMMAND_TIMEOUT),
        };
        let failed =
            |why: &dyn fmt::Display| KeyError::Source(format!("cannot use the {self}: {why}"));
        let content = content.map_err(|error| failed(&error))?;
        MasterKeys::parse(&content).map_err(|error| failed(&error))
    }

    /// How often a running process looks for new keys.
    #[must_use]
    pub fn reload_interval(&self) -> Duration {
        Duration::from_secs(if matches!(self, KeySource::File(_)) { 1 } else { 60 })
    }
}

fn read_bounded(from: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut content = Zeroizing::new(Vec::with_capacity(CONTENT_BYTES_MAX + 64));
    from.take(CONTENT_BYTES_MAX as u64 + 1).read_to_end(&mut content)?;
    if content.len() > CONTENT_BYTES_MAX {
        return Err(io::Error::other("more than 16 KiB is too long for a list of keys"));
    }
    Ok(content)
}

fn read_file(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    if metadata.mode() & 0o007 != 0 {
        return Err(io::Error::other("every user can access it; run chmod 600 on it"));
    }
    read_bounded(File::open(path)?)
}

/// The command's output. Its standard error is dropped, because logs must not contain keys.
fn run(command: &str, timeout: Duration) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let (mut child, deadline) = (shell.spawn()?, Instant::now() + timeout);
    let (send, output) = mpsc::sync_channel(1);
    let stdout = child.stdout.take().expect("it is piped");
    std::thread::spawn(move || send.send(read_bounded(stdout)).is_ok());
    let late = || io::Error::other(format!("it did not finish within {timeout:?}"));
    let content = output.recv_timeout(timeout).unwrap_or_else(|_| Err(late()));
    while content.is_ok() && Instant::now() < deadline {
        match child.try_wait()? {
            Some(status) if status.success() => return content,
            Some(status) => {
                return Err(io::Error::other(format!("{status}; run it by hand to see why")));
            }
            None => std::thread::sleep(Duration::from_millis(2)),
        }
    }
    child.kill()?;
    child.wait()?;
    Err(content.err().unwrap_or_else(late))
}

/// Creates a master key file with mode 0600, durably, whole or not at all.
///
/// # Errors
/// When it exists or cannot be written.
pub fn create_file(path: &Path, masters: &MasterKeys) -> io::Result<()> {
    Ok(durable::create_new(path, masters.to_text().as_bytes())?)
}

/// Replaces a master key file atomically and durably, keeping its owner and mode.
///
/// # Errors
/// When it cannot be written; it is unchanged then.
pub fn replace_file(path: &Path, masters: &MasterKeys) -> io::Result<()> {
    let path = path.canonicalize()?;
    let access = durable::Access::of(&std::fs::metadata(&path)?);
    Ok(durable::replace_as(&path, masters.to_text().as_bytes(), access)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_file_is_private_and_is_never_overwritten_by_creation() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, first) = (dir.path().join("master.key"), MasterKeys::generate());
        let load = || KeySource::File(path.clone()).load().map(|keys| keys.ids());
        assert!(load().expect_err("missing").to_string().contains("master.key"));
        create_file(&path, &first).expect("creates");
        create_file(&path, &MasterKeys::generate()).expect_err("it exists");
        assert_eq!(load(), Ok(first.ids()));
        let both = first.with_new_key().expect("room");
        replace_file(&path, &both).expect("replaces");
        assert_eq!(load(), Ok(both.ids()));
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).expect("changes");
        assert!(load().expect_err("public").to_string().contains("chmod 600"));
    }

    #[test]
    fn a_command_must_succeed_in_time_and_its_errors_show_no_key() {
        let hex = "ab".repeat(32);
        let load = |command: String| KeySource::Command(command).load();
        assert_eq!(load(format!("echo {hex}")).expect("prints").ids().len(), 1);
        for command in [format!("echo {hex}; exit 3"), format!("echo {hex}x"), format!("yes {hex}")]
        {
            let error = load(command).expect_err("fails").to_string();
            assert!(error.contains("master key command") && !error.contains("abab"), "{error}");
        }
        let late = run("exec sleep 600", Duration::from_millis(20)).expect_err("hangs");
        assert!(late.to_string().contains("did not finish"));
    }
}
