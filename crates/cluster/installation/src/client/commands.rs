//! Commands that a control host runs for somebody else: a person with limited access, or one without the bucket's keys
//! (`commands-run-on-a-host`).

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use registry::scope::Scope;
use serde::{Deserialize, Serialize};
use system::signals;

use super::policy::{PolicyStatus, STATUS};
use super::remote::{READ_WITHIN, RemoteHost, Unanswered, as_answered, put_reachable_first};

/// `POST` takes a [`RemoteCommand`], and returns its id.
pub(crate) const START: &str = "/host/commands";
/// `POST` takes a [`Poll`], and returns [`Output`].
pub(crate) const POLL: &str = "/host/commands/output";
const POLL_EVERY: Duration = Duration::from_millis(100);

#[doc(hidden)]
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RemoteCommand {
    /// Without the program's name.
    pub arguments: Vec<String>,
    /// The files that it reads, by the paths that the arguments give. It reads none on the host.
    pub files: BTreeMap<String, Vec<u8>>,
}

/// What the host service gives the process that runs the command.
#[derive(Serialize, Deserialize)]
#[doc(hidden)]
pub struct CommandJob {
    pub command: RemoteCommand,
    pub identity: String,
    /// `None` for an administrator.
    pub scope: Option<Scope>,
    /// The API server's configuration file, with whose identity and keys the command runs.
    pub config: std::path::PathBuf,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Poll {
    pub id: u64,
    /// Passes on Ctrl-C.
    pub interrupt: bool,
}

/// What the command has printed since the last poll.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Output {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    /// Once it has ended and printed everything.
    pub status: Option<u8>,
}

fn hosts(control: &str) -> impl Iterator<Item = RemoteHost> {
    let addresses = control
        .split(',')
        .filter_map(|address| link::resolve(input::address::without_http(address)).ok());
    addresses.map(|address| RemoteHost::at(SocketAddr::ip(&address)))
}

/// Whether the control plane is on hosts that run an administrator's commands.
#[must_use]
pub fn runs_commands(control: &str) -> bool {
    let ask = |host: RemoteHost| host.get::<PolicyStatus>(STATUS).is_ok();
    as_answered(hosts(control), READ_WITHIN, ask).any(|has_answered| has_answered)
}

/// Runs a command on one of the control plane's hosts, prints its output, and returns its exit status. The inner error says
/// why none of them has taken it.
pub fn run_remotely(
    control: &str,
    command: &RemoteCommand,
) -> anyhow::Result<Result<u8, anyhow::Error>> {
    let mut silence = anyhow::anyhow!("{control} has no address");
    let mut hosts = Vec::from_iter(hosts(control));
    put_reachable_first(&mut hosts);
    // The command itself goes to one host at a time, and to the next only if it is known not to have started.
    for host in hosts {
        match host.post(START, command) {
            Ok(id) => return follow(&host, id).map(Ok),
            Err(error) if error.downcast_ref::<Unanswered>().is_some_and(|why| why.did_nothing) => {
                silence = error
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Err(silence))
}

fn follow(host: &RemoteHost, id: u64) -> anyhow::Result<u8> {
    signals::install()?;
    let mut interruptions = 0;
    loop {
        let interrupt =
            std::mem::replace(&mut interruptions, signals::requests()) < signals::requests();
        let output: Output = match host.post(POLL, &Poll { id, interrupt }) {
            Ok(output) => output,
            Err(error) => bail!(
                "{error:#}; the command may have had its effect, so check before you repeat it"
            ),
        };
        std::io::stderr().write_all(&output.stderr).ok();
        std::io::stdout().write_all(&output.stdout).context("cannot write the output")?;
        if let Some(status) = output.status {
            return std::io::stdout().flush().map(|()| status).context("cannot write the output");
        }
        std::thread::sleep(POLL_EVERY);
    }
}
