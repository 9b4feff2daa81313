//! The server's TLS key, decrypted, for the processes that accept TLS in its place: pools and write forwarding.
//!
//! The passphrase and the decrypted key travel only through pipes. Errors do not quote `ssl_passphrase_command` or
//! its output, since either may contain the passphrase.

use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use env::lock;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};

/// What PostgreSQL puts in place of `%p`.
const PROMPT: &str = "Enter PEM pass phrase:";
/// PostgreSQL cuts a passphrase to this length.
const PASSPHRASE_BYTES_MAX: usize = 1023;
/// These mark an encrypted key in PKCS #8 and in OpenSSL's traditional format.
const ENCRYPTION_MARKS: [&str; 2] =
    ["-----BEGIN ENCRYPTED PRIVATE KEY-----", "Proc-Type: 4,ENCRYPTED"];
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
const FINISH_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// A failure is remembered for so long, so that a stream of logins does not become a stream of commands.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// While a key is being replaced, callers may ask for the old one and the new one in turn.
const ATTEMPTS_MAX: usize = 2;

/// The latest attempts, newest first. The lock is held during an attempt, so that callers share it.
static ATTEMPTS: Mutex<Vec<Attempt>> = Mutex::new(Vec::new());

/// An attempt to decrypt a key.
struct Attempt {
    encrypted: String,
    passphrase_command: String,
    ended: Instant,
    outcome: Result<String, String>,
}

impl Attempt {
    fn answers(&self, encrypted: &str, passphrase_command: &str) -> bool {
        let is_too_soon =
            self.passphrase_command == passphrase_command && self.ended.elapsed() < RETRY_AFTER;
        self.encrypted == encrypted && (self.outcome.is_ok() || is_too_soon)
    }
}

/// Returns the key as unencrypted PEM. `key_file` may be relative to `pgdata`. The first call for an encrypted key
/// waits for the command and for `openssl`, up to [`FINISH_WITHIN`] each.
pub(crate) fn read(
    pgdata: &Path,
    key_file: &Path,
    passphrase_command: &str,
) -> anyhow::Result<String> {
    let path = pgdata.join(key_file);
    let bytes = std::fs::read(&path)
        .with_context(|| format!("cannot read ssl_key_file {}", path.display()))?;
    let pem = String::from_utf8_lossy(&bytes).into_owned();
    if !pem.lines().any(|line| ENCRYPTION_MARKS.contains(&line.trim_end())) {
        return Ok(pem);
    }
    decrypt_once(pgdata, pem, passphrase_command)
        .map_err(|cause| anyhow!("cannot decrypt the TLS key {}: {cause}", path.display()))
}

fn decrypt_once(
    pgdata: &Path,
    encrypted: String,
    passphrase_command: &str,
) -> Result<String, String> {
    let mut attempts = lock(&ATTEMPTS);
    if let Some(known) = attempts.iter().find(|known| known.answers(&encrypted, passphrase_command))
    {
        return known.outcome.clone();
    }
    let outcome = passphrase(pgdata, passphrase_command)
        .and_then(|passphrase| decrypt(&encrypted, &passphrase))
        .map_err(|error| format!("{error:#}"));
    attempts.retain(|known| known.encrypted != encrypted);
    let attempt = Attempt {
        encrypted,
        passphrase_command: passphrase_command.to_owned(),
        ended: Instant::now(),
        outcome: outcome.clone(),
    };
    attempts.insert(0, attempt);
    attempts.truncate(ATTEMPTS_MAX);
    outcome
}

/// Runs the command as PostgreSQL does: with the shell, in the data directory. The daemon has the server's user.
fn passphrase(pgdata: &Path, passphrase_command: &str) -> anyhow::Result<Vec<u8>> {
    ensure!(
        !passphrase_command.is_empty(),
        "it has a passphrase; set ssl_passphrase_command, or use a key without one"
    );
    ensure!(
        !geteuid().is_root(),
        "ssl_passphrase_command must not run as root; run the instance as the server's user"
    );
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(expand(passphrase_command)).current_dir(pgdata);
    let advice = "make it print the passphrase each time it runs, without a terminal";
    let finished = run(&mut shell, &[], FINISH_WITHIN)
        .map_err(|error| anyhow!("ssl_passphrase_command failed ({error}); {advice}"))?;
    let status = finished.status;
    ensure!(status.success(), "ssl_passphrase_command failed ({status}); {advice}");
    Ok(first_line(&finished.output).to_vec())
}

/// Replaces `%p` and `%%`. Any other `%` stays, as in PostgreSQL 15; later versions refuse it themselves.
fn expand(command: &str) -> String {
    command.split("%%").map(|part| part.replace("%p", PROMPT)).collect::<Vec<_>>().join("%")
}

/// The part of the command's output that PostgreSQL takes for the passphrase.
fn first_line(output: &[u8]) -> &[u8] {
    let output = output.get(..PASSPHRASE_BYTES_MAX).unwrap_or(output);
    let mut line = output.split(|byte| matches!(byte, b'\n' | 0)).next().unwrap_or_default();
    while let Some(shorter) = line.strip_suffix(b"\r") {
        line = shorter;
    }
    line
}

fn decrypt(encrypted: &str, passphrase: &[u8]) -> anyhow::Result<String> {
    // It takes the first line of its input for the passphrase, and looks for the key in the rest.
    let input = [passphrase, b"\n", encrypted.as_bytes()].concat();
    let finished =
        run(Command::new("openssl").args(["pkey", "-passin", "stdin"]), &input, FINISH_WITHIN)
            .map_err(|error| anyhow!("cannot run openssl ({error}); check that it is installed"))?;
    ensure!(
        finished.status.success(),
        "the passphrase is wrong or the key is damaged; check what ssl_passphrase_command prints"
    );
    Ok(String::from_utf8_lossy(&finished.output).into_owned())
}

/// A program that has exited.
struct Finished {
    status: ExitStatus,
    output: Vec<u8>,
}

/// Runs a program whose input and output each fit into a pipe.
fn run(command: &mut Command, input: &[u8], limit: Duration) -> anyhow::Result<Finished> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.env_remove("LD_PRELOAD").process_group(0).spawn()?;
    if let Some(mut pipe) = child.stdin.take() {
        pipe.write_all(input).ok(); // the exit status tells whether it has read enough
    }
    let status = wait(&mut child, limit)?;
    let pipe = child.stdout.take().context("it has no output")?;
    // It may have started an agent that keeps the pipe open.
    rustix::io::ioctl_fionbio(&pipe, true)?;
    let mut output = Vec::new();
    match pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut output) {
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error.into()),
        _ => Ok(Finished { status, output }),
    }
}

/// Waits for the child, and kills its process group at the limit.
fn wait(child: &mut Child, limit: Duration) -> anyhow::Result<ExitStatus> {
    let begun = Instant::now();
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if begun.elapsed() > limit {
            if kill_process_group(Pid::from_child(child), Signal::KILL).is_ok() {
                child.wait()?;
            }
            bail!("it did not finish within {limit:?}");
        }
        std::thread::sleep(POLL_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_and_its_output_are_read_as_postgresql_reads_them() {
        assert_eq!(expand("ask '%p' %%p %%%p %s %"), format!("ask '{PROMPT}' %p %{PROMPT} %s %"));
        assert_eq!(first_line(b" a b \r\nmore\n"), b" a b ");
        assert_eq!(first_line(b"bare"), b"bare");
        assert_eq!(first_line(&[b'x'; 2000]).len(), PASSPHRASE_BYTES_MAX);
    }

    #[test]
    fn a_command_that_hangs_is_killed() {
        let outcome = run(Command::new("sleep").arg("3600"), &[], POLL_EVERY);
        assert!(outcome.is_err_and(|error| error.to_string().contains("did not finish")));
    }

    #[test]
    fn both_formats_are_decrypted_with_the_right_passphrase_only() {
        let scratch = tempfile::tempdir().expect("a directory");
        let key = rcgen::KeyPair::generate().expect("a key");
        for format in [None, Some("-traditional")] {
            let mut openssl = Command::new("openssl");
            openssl.args(["pkey", "-aes256", "-passout", "pass:open sesame"]).args(format);
            let Ok(made) = run(&mut openssl, key.serialize_pem().as_bytes(), FINISH_WITHIN) else {
                return println!("skipped: openssl is not installed");
            };
            let encrypted = String::from_utf8(made.output).expect("PEM");
            let decrypted = decrypt(&encrypted, b"open sesame").expect("decrypted");
            let decrypted = rcgen::KeyPair::from_pem(&decrypted).expect("a key");
            assert_eq!(decrypted.public_key_pem(), key.public_key_pem());
            assert!(decrypt(&encrypted, b"wrong").is_err());

            std::fs::write(scratch.path().join("key"), encrypted).expect("written");
            let read_with = |command| read(scratch.path(), Path::new("key"), command);
            let error = read_with("").expect_err("no command").to_string();
            assert!(error.contains("set ssl_passphrase_command"), "{error}");
            assert_eq!(read_with("echo open sesame").is_err(), geteuid().is_root());
        }
    }
}
