//! What other commands say to the running `dev up`: one line of JSON each way on a socket.
//!
//! The socket is reached through the directory's open descriptor, so a long path does not matter.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};

use crate::directory::layout::Layout;
use crate::directory::saved::Served;

const SOCKET: &str = "dev.sock";
const TIMEOUT: Duration = Duration::from_secs(60);

/// What `dev up` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Request {
    /// Only answer.
    Ping,
    /// Start the service of this name.
    Start(String),
    /// Give the replica with this daemon name its ports.
    Add(String),
    /// Remember a cluster of `dev serve`, by its daemon's name.
    Serve(String, Served),
    /// Forget what one of these two has noted.
    Remove(String),
}

/// The process that was started, if any, or why the request has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub pid: Option<u32>,
    pub error: Option<String>,
}

/// Runs `work` with a short path to the socket.
fn with_path<T>(
    run: &Path,
    work: impl FnOnce(PathBuf) -> std::io::Result<T>,
) -> std::io::Result<T> {
    let dir = std::fs::File::open(run)?;
    work(PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())))
}

/// Listens for requests. The lock of the directory is held, so a socket left there is dead.
pub(crate) fn listen(layout: &Layout) -> anyhow::Result<UnixListener> {
    let run = layout.run();
    let path = run.join(SOCKET);
    if path.exists() {
        std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    let listener = with_path(&run, UnixListener::bind)
        .with_context(|| format!("cannot listen on {}", path.display()))?;
    listener.set_nonblocking(true).context("cannot make the socket non-blocking")?;
    Ok(listener)
}

/// Reads one request and answers with what `carry_out` does about it.
pub(crate) fn serve(
    stream: &UnixStream,
    carry_out: impl FnOnce(&Request) -> anyhow::Result<Option<u32>>,
) -> anyhow::Result<()> {
    stream.set_nonblocking(false).context("cannot make the socket blocking")?;
    stream.set_read_timeout(Some(Duration::from_secs(1))).context("cannot set a socket timeout")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).context("cannot read the request")?;
    let request: Request = serde_json::from_str(&line).context("invalid request")?;
    let answer = match carry_out(&request) {
        Ok(pid) => Answer { pid, error: None },
        Err(error) => Answer { pid: None, error: Some(format!("{error:#}")) },
    };
    let text = serde_json::to_string(&answer).context("an answer is plain values")?;
    (&mut &*stream).write_all(format!("{text}\n").as_bytes()).context("cannot send the reply")
}

/// Has the running `dev up` do something. Returns the id of a process that it has started.
pub(crate) fn ask(layout: &Layout, request: &Request) -> anyhow::Result<Option<u32>> {
    let not_up = || {
        let dir = layout.shell_word();
        format!("no `sixfold dev up` is running on {dir}; run `sixfold dev up --dir {dir}` first")
    };
    let stream = with_path(&layout.run(), UnixStream::connect).with_context(not_up)?;
    stream.set_read_timeout(Some(TIMEOUT)).context("cannot set a socket timeout")?;
    let text = serde_json::to_string(request).context("a request is plain values")?;
    (&stream)
        .write_all(format!("{text}\n").as_bytes())
        .context("cannot send the request to `dev up`")?;
    let mut line = String::new();
    BufReader::new(&stream).read_line(&mut line).context("`dev up` did not respond")?;
    let answer: Answer = serde_json::from_str(&line).context("invalid reply from `dev up`")?;
    match answer {
        Answer { error: Some(error), .. } => bail!(error),
        Answer { pid, .. } => Ok(pid),
    }
}
