//! One bash session in an empty directory. It has a network namespace of its own, so its cluster gets the default
//! ports, its commands reach nothing else, and all its processes end with it.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tests::Namespaces;
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary, tools_dir};
use tests::tools::pg_bin;

const HOST: &str = "laptop";
/// How long a `wait:` is repeated.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The beginnings of the variables that the session inherits. They name the programs to use.
const INHERITED: [&str; 5] =
    ["SIXFOLD_PG", "SIXFOLD_MARIADBD", "SIXFOLD_MYSQLD", "SIXFOLD_SHIM", "SIXFOLD_TEST_PATIENT"];
const ENVIRONMENT: [(&str, &str); 5] = [
    ("LANG", "C.UTF-8"),
    ("TZ", "UTC"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
    ("AWS_PAGER", ""),
    ("SIXFOLD_LOG_FILE_SIZE", "4MB"),
];
/// The beginnings of lines that other programs cause. The session's commands have no work directories in `/var/tmp`.
const ON_BUSY_MACHINES: [&str; 2] = ["still waiting for ", "deleted /var/tmp/sixfold-"];
/// `dev up` stays in the foreground, so it is left running once it is ready, as if in another terminal.
const FUNCTIONS: &str = r#"
until_ready() {
    eval "exec $(<"$1")" </dev/null >"$2" 2>&1 &
    dev_up=$!
    disown
    while ! grep -qs '^ready: ' "$2" && kill -0 $dev_up 2>/dev/null; do sleep 0.1; done
    grep -q '^ready: ' "$2"
}
stop_dev_up() {
    kill $dev_up || return
    while kill -0 $dev_up 2>/dev/null; do sleep 0.1; done
}
"#;

/// The processes end with the network, before their files go.
pub struct Session {
    input: ChildStdin,
    /// The exit status of each command.
    statuses: Receiver<String>,
    commands_run: usize,
    _network: Namespaces,
    /// The working directory.
    home: TempDir,
    /// A file for each command, and one for its output.
    files: TempDir,
    /// Its `TMPDIR`, since `dev up` reports what other programs have left in the machine's.
    temporary: TempDir,
}

/// A command that has ended.
pub struct Ran {
    status: String,
    /// Its standard output and standard error, without this machine's paths.
    pub lines: Vec<String>,
}

impl Ran {
    pub fn succeeded(&self) -> Result<()> {
        let Ran { status, lines } = self;
        ensure!(status == "0", "it ended with status {status}:\n{}", lines.join("\n"));
        Ok(())
    }
}

impl Session {
    /// `None` if this process may not make a namespace, which is reported as a skip.
    pub fn start() -> Result<Option<Session>> {
        // A short name, or the instances would move to /var/tmp.
        let home = tempfile::Builder::new().prefix("sixfold-").tempdir()?;
        open_to_everyone(home.path())?;
        let temporary = tempfile::tempdir()?;
        fs::set_permissions(&temporary, fs::Permissions::from_mode(0o1777))?;
        let Some(network) = Namespaces::new(&[(HOST, "10.0.0.1")]) else { return Ok(None) };
        let path = std::env::var("PATH")?;
        let path = format!("{}:{}:{path}", programs().display(), pg_bin().display());
        let inherited = std::env::vars()
            .filter(|(name, _)| INHERITED.iter().any(|start| name.starts_with(start)));
        // Some messages have the host's name.
        let mut bash = network.command(HOST, "unshare");
        bash.args(["--uts", "sh", "-c", "hostname localhost && exec bash"]);
        bash.current_dir(home.path()).env_clear().envs(inherited).envs(ENVIRONMENT);
        bash.env("PATH", path).env("HOME", home.path()).env("TMPDIR", temporary.path());
        let mut bash = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut input = bash.stdin.take().context("piped")?;
        input.write_all(FUNCTIONS.as_bytes())?;
        let output = BufReader::new(bash.stdout.take().context("piped")?);
        let (sender, statuses) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|status| sender.send(status))
        });
        let files = tempfile::tempdir()?;
        Ok(Some(Session {
            input,
            statuses,
            commands_run: 0,
            _network: network,
            home,
            files,
            temporary,
        }))
    }

    /// Runs a command without input. Variables that it sets stay set.
    pub fn run(&mut self, command: &str) -> Result<Ran> {
        self.commands_run += 1;
        let script = self.files.path().join(self.commands_run.to_string());
        let output = script.with_extension("out");
        fs::write(&script, format!("{command}\n"))?;
        let (from, to) = (script.display(), output.display());
        if command.starts_with("sixfold dev up") {
            writeln!(self.input, "until_ready '{from}' '{to}'; echo $?")?;
        } else {
            writeln!(self.input, "source '{from}' </dev/null >'{to}' 2>&1; echo $?")?;
        }
        let status = self.statuses.recv_timeout(PATIENCE);
        let lines = self.neutral_lines(&String::from_utf8_lossy(&fs::read(&output)?))?;
        let status = status.with_context(|| {
            format!("it did not return, or ended the shell, after printing:\n{}", lines.join("\n"))
        })?;
        Ok(Ran { status, lines })
    }

    /// Repeats a command until it succeeds.
    pub fn wait(&mut self, command: &str) -> Result<()> {
        let begun = Instant::now();
        loop {
            match self.run(command)?.succeeded() {
                Err(_) if begun.elapsed() < WAIT_MAX => {
                    std::thread::sleep(Duration::from_millis(500));
                }
                outcome => return outcome.context("waited in vain"),
            }
        }
    }

    /// The output as a user with installed packages would see it on a machine that is not busy.
    fn neutral_lines(&self, output: &str) -> Result<Vec<String>> {
        let home = self.home.path().canonicalize()?.display().to_string();
        let mut text = output.replace(&format!("file://{home}"), "file:///home/user");
        text = text.replace(&home, ".");
        text = text.replace(&self.temporary.path().canonicalize()?.display().to_string(), "/tmp");
        text = text.replace(&programs().display().to_string(), "/usr/bin");
        for tool in fs::read_dir(tools_dir()).into_iter().flatten().flatten() {
            text = text.replace(&format!("{}/", tool.path().display()), "/");
        }
        let is_shown = |line: &&str| !ON_BUSY_MACHINES.iter().any(|start| line.starts_with(start));
        let lines = text.trim_end().lines().filter(is_shown);
        Ok(lines.map(|line| line.trim_end().to_owned()).collect())
    }
}

fn programs() -> PathBuf {
    sixfold_binary().parent().map(Path::to_owned).unwrap_or_default()
}
