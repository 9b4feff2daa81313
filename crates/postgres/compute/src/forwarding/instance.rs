//! This instance as the proxy sees it: its replay position, certificate, identity and metrics.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use daemon::region;
use forward::session::Event;
use forward::{Cluster, Replay, Writer};
use pgwire::routed::{ACCEPTED, NOTE_BYTES, Note, Preamble, encode_address};
use prometheus_client::metrics::counter::Counter;
use rustix::process::{Pid, Signal, kill_process};
use telemetry::Metrics;
use tls::{Channel, Expect};

use super::position::WriterPosition;
use super::target::Target;
use crate::daemon::host::Host;
use crate::server::worker::Worker;
use crate::server::{conf, key_copies, private_key};

/// Waiting sessions share a position of this age, so that they cannot crowd out the health checks.
const SHARE_FOR: Duration = Duration::from_micros(500);
/// Longest wait for the writer's answer to a preamble.
const NOTE_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Instance {
    target: Arc<Target>,
    worker: Worker,
    pgdata: PathBuf,
    replay: Mutex<Option<(Instant, Replay)>>,
    writer_position: WriterPosition,
    local: Counter,
    forwarded: Counter,
    retried: Counter,
    behind: Counter,
    failed: Counter,
}

impl Instance {
    pub fn new(host: &Host<'_>, target: Arc<Target>, metrics: &Metrics) -> Instance {
        Instance {
            target,
            worker: host.server.worker(),
            pgdata: host.server.pgdata(),
            replay: Mutex::default(),
            writer_position: WriterPosition::default(),
            local: metrics.counter(
                "forward_local_requests",
                "Requests that write forwarding sent to this replica",
            ),
            forwarded: metrics
                .counter("forward_writer_requests", "Requests that it sent to the writer"),
            retried: metrics.counter(
                "forward_retries",
                "Requests that the replica refused and the writer got instead",
            ),
            behind: metrics
                .counter("forward_lagging_reads", "Reads for which the replica was too far behind"),
            failed: metrics.counter(
                "forward_failures",
                "Requests and sessions that failed because the writer could not be used",
            ),
        }
    }

    /// A setting's value in the server's files, and in those that they include.
    fn setting(&self, name: &str) -> Option<String> {
        let mut settings = Vec::new();
        for file in ["postgresql.conf", "postgresql.auto.conf"] {
            let include = ("include".to_owned(), file.to_owned());
            // The server itself reports a file that it cannot read.
            conf::expand(include, &self.pgdata, &mut settings, &mut |_, _| {});
        }
        settings.into_iter().find(|(given, _)| given == name).map(|(_, value)| value)
    }
}

impl Cluster for Instance {
    fn writer(&self) -> Option<Writer> {
        self.target.writer()
    }

    fn term(&self) -> u64 {
        self.target.term()
    }

    fn replay(&self) -> Option<Replay> {
        let mut last = self.replay.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|(at, _)| at.elapsed() > SHARE_FOR) {
            let status = self.worker.status().ok();
            let replay = status
                .map(|it| if it.in_recovery { Replay::At(it.replayed) } else { Replay::Promoted });
            *last = replay.map(|replay| (Instant::now(), replay));
        }
        last.map(|(_, replay)| replay)
    }

    fn writer_position(&self) -> Option<u64> {
        self.writer_position.get(self.target.relay()?)
    }

    fn cancel_backend(&self, process: u32) {
        let process = i32::try_from(process).ok().and_then(Pid::from_raw);
        if let Some(Err(error)) = process.map(|process| kill_process(process, Signal::INT)) {
            tracing::debug!(%error, "cannot cancel a backend");
        }
    }

    fn certificate_files(&self) -> (PathBuf, PathBuf) {
        let file = |setting: &str, default: &str| {
            let named = self.pgdata.join(self.setting(setting).as_deref().unwrap_or(default));
            self.pgdata.parent().and_then(|dir| key_copies::find(dir, &named)).unwrap_or(named)
        };
        (file("ssl_cert_file", "server.crt"), file("ssl_key_file", "server.key"))
    }

    fn read_key(&self, file: &Path) -> io::Result<Vec<u8>> {
        let command = self.setting("ssl_passphrase_command").unwrap_or_default();
        let key = private_key::read(&self.pgdata, file, &command);
        key.map(String::into_bytes).map_err(|error| io::Error::other(format!("{error:#}")))
    }

    /// The same exchange as a router's (`router` T12), under this instance's identity.
    fn state_address(&self, mut writer: &TcpStream, client: SocketAddr) -> io::Result<()> {
        let denied = |why: &str| {
            io::Error::new(
                ErrorKind::PermissionDenied,
                format!("it cannot be told the client's address: {why}"),
            )
        };
        let credentials =
            tls::installed().ok_or_else(|| denied("this instance runs without --tls"))?;
        writer.set_read_timeout(Some(NOTE_WITHIN))?;
        writer.write_all(&Preamble::Claim.encode())?;
        let mut note = [0; NOTE_BYTES];
        writer.read_exact(&mut note)?;
        match Note::decode(note) {
            Some(Note::Proceed) => {}
            Some(Note::Declined) => return Err(denied("the writer runs without --tls")),
            Some(_) => {
                return Err(io::Error::other(
                    "the database system is starting up or shutting down",
                ));
            }
            None => return Err(denied("the writer runs an older release")),
        }
        let own = credentials.identity().clone();
        let channel = Channel::connect(writer.try_clone()?, Some(credentials), Expect::Anyone)?;
        if !channel.identity().is_some_and(|found| region::is_peer(&own, &found)) {
            return Err(denied("the server is not an instance of this database"));
        }
        (&channel).write_all(&encode_address(client))?;
        let mut verdict = [0];
        (&channel).read_exact(&mut verdict)?;
        if verdict != [ACCEPTED] {
            return Err(denied("the writer refuses this instance's identity"));
        }
        channel.clear_deadline()
    }

    fn count(&self, event: Event) {
        match event {
            Event::Local => self.local.inc(),
            Event::Forwarded => self.forwarded.inc(),
            Event::Retried => self.retried.inc(),
            Event::Behind => self.behind.inc(),
            Event::Failed => self.failed.inc(),
        };
    }
}
