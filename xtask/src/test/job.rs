//! One test process: its output goes to files, each test is timed, and one that hangs is killed.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::plan::Job;
use super::scratch::Scratch;

/// A test that takes longer hangs. It is above the limits of the harness and of the commands, which give better messages.
const TEST_TIME_MAX: Duration = Duration::from_secs(720);
/// The same with all seeds and rounds.
const FULL_TEST_TIME_MAX: Duration = Duration::from_secs(1800);

/// A job that was started.
#[derive(Debug)]
pub(super) struct Running {
    name: String,
    binary: String,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    limit: Duration,
    began: Instant,
    test_began: Instant,
    tests: Vec<Test>,
    /// What it was doing when it was killed.
    hang: Option<String>,
}

/// A test that has ended.
#[derive(Clone, Debug)]
pub(super) struct Test {
    /// `binary::module::name`.
    pub name: String,
    pub verdict: Verdict,
    pub time: Duration,
    /// With that of the processes that it has started.
    pub cpu_time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed,
    Ignored,
}

/// A job that has ended.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub name: String,
    /// How its process ended, unless it succeeded.
    pub failure: Option<String>,
    pub tests: Vec<Test>,
    pub time: Duration,
    /// Of the test process and of the descendants that were waited for.
    pub cpu_time: Duration,
    pub stdout: String,
    pub stderr: String,
}

impl Running {
    pub(super) fn start(job: Job, scratch: &Scratch, full: bool) -> Result<Running> {
        let Job { name, binary, mut command } = job;
        let (stdout, stderr) = (scratch.new_file(), scratch.new_file());
        command.env("TMPDIR", scratch.directory_for(&name));
        match full {
            true => command.env("SIXFOLD_TEST_FULL", "1"),
            false => command.env("SIXFOLD_TEST_CACHE", scratch.cache()),
        };
        // Files, not pipes: a process that a test leaves behind would keep a pipe open.
        command.stdin(Stdio::null()).stdout(File::create(&stdout)?).stderr(File::create(&stderr)?);
        Ok(Running {
            child: command.spawn().with_context(|| format!("cannot start {name}"))?,
            name,
            binary,
            stdout,
            stderr,
            limit: if full { FULL_TEST_TIME_MAX } else { TEST_TIME_MAX },
            began: Instant::now(),
            test_began: Instant::now(),
            tests: Vec::new(),
            hang: None,
        })
    }

    /// Notes the tests that have ended; the outcome, once all have.
    pub(super) fn poll(&mut self) -> Result<Option<Outcome>> {
        let cpu_before = children_cpu_time()?;
        let status = self.child.try_wait()?;
        let cpu_at_exit = children_cpu_time()?.saturating_sub(cpu_before);
        let stdout = String::from_utf8_lossy(&fs::read(&self.stdout)?).into_owned();
        for (name, verdict) in verdicts(&stdout).skip(self.tests.len()) {
            let name = format!("{}::{name}", self.binary);
            let so_far =
                if status.is_some() { cpu_at_exit } else { tree_cpu_time(self.child.id()) };
            let cpu_time = so_far.saturating_sub(self.tests.iter().map(|test| test.cpu_time).sum());
            self.tests.push(Test { name, verdict, time: self.test_began.elapsed(), cpu_time });
            self.test_began = Instant::now();
        }
        let Some(status) = status else {
            if self.test_began.elapsed() > self.limit && self.hang.is_none() {
                let processes = tree(self.child.id());
                self.hang = Some(describe_hang(&stdout, self.limit, &processes));
                kill(&processes)?;
            }
            return Ok(None);
        };
        let failure = self.hang.take().or_else(|| (!status.success()).then(|| status.to_string()));
        Ok(Some(Outcome {
            name: self.name.clone(),
            failure,
            tests: std::mem::take(&mut self.tests),
            time: self.began.elapsed(),
            cpu_time: cpu_at_exit,
            stdout,
            stderr: String::from_utf8_lossy(&fs::read(&self.stderr)?).into_owned(),
        }))
    }
}

/// Reads libtest's `test NAME ... ok`. What a test's child processes print comes before the last word.
fn verdicts(output: &str) -> impl Iterator<Item = (&str, Verdict)> {
    let mut running = None;
    output.lines().filter_map(move |line| {
        let start = line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... "));
        running = start.map(|(name, _)| name).or(running);
        let verdict = match start.map_or(line, |(_, rest)| rest) {
            "ok" => Verdict::Passed,
            "FAILED" => Verdict::Failed,
            rest if start.is_some() && rest.starts_with("ignored") => Verdict::Ignored,
            _ => return None,
        };
        Some((running.take()?, verdict))
    })
}

/// The CPU time of a process, and that of the children that it has waited for. See proc(5).
fn cpu_times(pid: &str) -> Option<[Duration; 2]> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut ticks = stat.rsplit_once(") ")?.1.split(' ').skip(11).flat_map(str::parse::<u64>);
    let mut user_and_system = || Some(Duration::from_millis((ticks.next()? + ticks.next()?) * 10));
    Some([user_and_system()?, user_and_system()?])
}

fn children_cpu_time() -> Result<Duration> {
    Ok(cpu_times("self").context("cannot read /proc/self/stat")?[1])
}

fn tree_cpu_time(root: u32) -> Duration {
    tree(root).iter().filter_map(|pid| cpu_times(pid)).flatten().sum()
}

/// Names the test and the last commands that it started, since libtest has not printed its output yet.
fn describe_hang(stdout: &str, limit: Duration, processes: &[String]) -> String {
    let test = stdout.lines().last().unwrap_or_default().trim_end_matches(['.', ' ']);
    let mut text = format!("killed: {test} took more than {} s", limit.as_secs());
    for pid in children(&processes[0]).iter().rev().take(3) {
        let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        text += &format!("; running `{:.200}`", command.replace('\0', " ").trim());
    }
    text
}

fn children(pid: &str) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.flat_map(|thread| fs::read_to_string(thread.path().join("children")));
    String::from_iter(lists).split_whitespace().map(str::to_owned).collect()
}

/// A process and its descendants. They share our process group, so that Ctrl-C reaches them.
fn tree(root: u32) -> Vec<String> {
    let (mut found, mut next) = (vec![root.to_string()], 0);
    while let Some(pid) = found.get(next) {
        found.extend(children(pid));
        next += 1;
    }
    found
}

fn kill(processes: &[String]) -> Result<()> {
    // Some may have ended by now, so its status says nothing.
    let mut kill = Command::new("sh");
    kill.args(["-c", "kill -KILL \"$@\"", "sh"])
        .args(processes)
        .output()
        .context("cannot run sh")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_of_finished_tests_are_verdicts() {
        let verdict = |output| verdicts(output).next();
        assert_eq!(verdict("test a ... INSERT 0 1\nFAILED"), Some(("a", Verdict::Failed)));
        assert_eq!(verdict("test a::b ... ok"), Some(("a::b", Verdict::Passed)));
        assert_eq!(verdict("test a::b ... FAILED"), Some(("a::b", Verdict::Failed)));
        assert_eq!(verdict("test b ... ignored, minutes"), Some(("b", Verdict::Ignored)));
        assert_eq!(verdict("test a::b ... "), None);
        assert_eq!(verdict("test result: ok. 1 passed; 0 failed"), None);
    }

    #[test]
    fn a_hanging_process_is_killed_with_its_descendants() -> Result<()> {
        let mut shell = Command::new("sh");
        shell.args(["-c", "sleep 1000 & echo started; wait"]).stdout(Stdio::piped());
        let mut shell = shell.spawn()?;
        let mut output = std::io::BufReader::new(shell.stdout.take().context("piped")?);
        std::io::BufRead::read_line(&mut output, &mut String::new())?;
        let processes = tree(shell.id());
        let hang = describe_hang("test a ... ok\ntest b ... ", Duration::from_secs(9), &processes);
        kill(&processes)?;
        assert!(hang.starts_with("killed: test b took more than 9 s; running `"), "{hang}");
        assert!(!shell.wait()?.success());
        // The pipe ends only when `sleep` has ended, too.
        assert_eq!(std::io::read_to_string(output)?, "");
        Ok(())
    }
}
