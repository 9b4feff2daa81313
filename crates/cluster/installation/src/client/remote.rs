//! The client of a host service.

use std::io::ErrorKind::{
    BrokenPipe, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable,
};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use registry::{Client, Health, HostSpec, HostStatus, Problem};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tls::{Credentials, Expect, Role};
use ureq::Body;
use ureq::http::Response;

use super::report::{HOST_PORT, HostReport};
use crate::host::plan::Host;

/// The likely cause when a peer ends a connection right after the TLS handshake, and what to do about it.
pub const REFUSED_IDENTITY: &str = "your certificate was probably revoked, has expired or is from a replaced CA; \
    ask an administrator for a new identity";
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// How long an address is tried alone before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(100);
pub(super) const READ_WITHIN: Duration = Duration::from_secs(15);
/// A change may have to wait for a service to stop.
const CHANGE_WITHIN: Duration = Duration::from_secs(120);

/// A host of the installation, which may be this one.
#[derive(Clone, Debug)]
pub(crate) struct RemoteHost {
    pub name: String,
    pub zone: String,
    pub address: IpAddr,
    http: ureq::Agent,
}

impl RemoteHost {
    /// It is called with the identity that this process has by now.
    fn new(name: &str, zone: &str, address: IpAddr) -> RemoteHost {
        RemoteHost::with_credentials(name, zone, address, tls::installed())
    }

    pub fn with_credentials(
        name: &str,
        zone: &str,
        address: IpAddr,
        credentials: Option<Arc<Credentials>>,
    ) -> RemoteHost {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        // No pooled connections: the service may have restarted since the last request.
        let config = config.timeout_connect(Some(CONNECT_WITHIN)).max_idle_connections(0).build();
        let http = tls::http::agent(credentials, Expect::Role(Role::Admin), config);
        RemoteHost { name: name.to_owned(), zone: zone.to_owned(), address, http }
    }

    /// One of which only the address is known.
    pub fn at(address: IpAddr) -> RemoteHost {
        RemoteHost::new(&address.to_string(), "", address)
    }

    pub fn member(&self) -> anyhow::Result<Host> {
        Ok(Host { name: self.name.parse()?, zone: self.zone.parse()?, address: self.address })
    }

    /// A host of the join file.
    pub fn planned(host: &Host) -> RemoteHost {
        RemoteHost::new(host.name.as_str(), host.zone.as_str(), host.address)
    }

    pub fn registered(host: &HostSpec) -> Option<RemoteHost> {
        let address = host.addresses.first()?.iter().next()?;
        Some(RemoteHost::new(&host.name, &host.zones.join(","), address))
    }

    /// Every host that is registered with the control plane, by name.
    pub fn all(control: &Client) -> anyhow::Result<Vec<RemoteHost>> {
        let hosts = control.hosts()?;
        Ok(hosts.iter().filter_map(|status| RemoteHost::registered(&status.host)).collect())
    }

    /// The registered host of this name.
    pub fn find(control: &Client, name: &str) -> anyhow::Result<RemoteHost> {
        let found = RemoteHost::all(control)?.into_iter().find(|host| host.name == name);
        found.with_context(|| format!("there is no host {name}; see `sixfold host list`"))
    }

    /// Whether this `HOST:PORT` is on it.
    pub fn has(&self, address: &str) -> bool {
        input::address::split(address).is_some_and(|(ip, _)| ip.parse() == Ok(self.address))
    }

    pub fn report(&self) -> anyhow::Result<HostReport> {
        self.get("/host")
    }

    pub fn get<A: DeserializeOwned>(&self, path: &str) -> anyhow::Result<A> {
        let request = self.http.get(self.url(path)).config().timeout_global(Some(READ_WITHIN));
        self.read(request.build().call())
    }

    pub fn post<A: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<A> {
        let request = self.http.post(self.url(path)).config().timeout_global(Some(CHANGE_WITHIN));
        self.read(request.build().send_json(body))
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", SocketAddr::new(self.address, HOST_PORT))
    }

    fn read<A: DeserializeOwned>(
        &self,
        response: Result<Response<Body>, ureq::Error>,
    ) -> anyhow::Result<A> {
        let (name, address) = (&self.name, SocketAddr::new(self.address, HOST_PORT));
        let mut response = response.map_err(|error| {
            let message = format!(
                "{name} does not answer at {address} ({error}); check that it is up and runs sixfold-host"
            );
            let was_turned_away = matches!(&error, ureq::Error::Io(error) if [BrokenPipe, ConnectionReset].contains(&error.kind()));
            let message = match was_turned_away || error.to_string().to_ascii_lowercase().contains("certificate") {
                true => format!(
                    "{REFUSED_IDENTITY} ({name} has ended the connection: {error})"
                ),
                false => message,
            };
            let did_nothing = match &error {
                ureq::Error::Io(error) => {
                    [ConnectionRefused, HostUnreachable, NetworkUnreachable].contains(&error.kind())
                }
                other => matches!(
                    other,
                    ureq::Error::Timeout(ureq::Timeout::Connect) | ureq::Error::ConnectionFailed
                ),
            };
            Unanswered { message, did_nothing }
        })?;
        let status = response.status();
        if status.is_success() {
            let answer = response.body_mut().read_json();
            return answer.with_context(|| format!("cannot read the answer of {name}"));
        }
        match response.body_mut().read_json::<Problem>() {
            Ok(problem) => bail!("{name}: {}", problem.message),
            Err(_) => {
                let message = format!(
                    "{name} answered {status}; run `sixfold upgrade` if its version is older"
                );
                bail!(Unanswered {
                    message,
                    did_nothing: status == ureq::http::StatusCode::NOT_FOUND
                })
            }
        }
    }
}

/// A host has given no answer of its own to a request.
#[derive(Debug)]
pub(crate) struct Unanswered {
    message: String,
    /// Whether the request is known to have had no effect.
    pub did_nothing: bool,
}

impl std::fmt::Display for Unanswered {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for Unanswered {}

/// Every host's report, in the same order. They are asked at the same time, since some may be down.
pub(crate) fn reports(hosts: &[RemoteHost]) -> Vec<anyhow::Result<HostReport>> {
    at_once(hosts, RemoteHost::report)
}

/// Whether the nodes are named after the hosts, as `sixfold init` and `sixfold join` do it. Other deployments have no
/// host services.
pub(crate) fn has_installed_names(health: &Health, agents: &[HostStatus]) -> bool {
    agents.iter().any(|agent| health.node(&format!("{}-1", agent.host.name)).is_some())
}

/// Whether this process may ask for everything. One with limited access is refused by the hosts.
pub(crate) fn is_administrator() -> bool {
    tls::installed().is_none_or(|credentials| credentials.identity().role().is_unrestricted())
}

/// Moves the first host that accepts a connection to the front, so that a request need not wait for a dead one.
pub(crate) fn put_reachable_first(hosts: &mut [RemoteHost]) {
    let addresses = hosts.iter().map(|host| SocketAddr::new(host.address, HOST_PORT));
    if let Some(index) = first_to_accept(addresses) {
        hosts.rotate_left(index);
    }
}

/// The index of the address that first accepts a connection. Nothing is sent, and slower attempts are not waited for.
fn first_to_accept(addresses: impl IntoIterator<Item = SocketAddr>) -> Option<usize> {
    let (sender, accepted) = mpsc::sync_channel(1);
    for (index, address) in addresses.into_iter().enumerate() {
        let sender = sender.clone();
        let connect = move || {
            if TcpStream::connect_timeout(&address, CONNECT_WITHIN).is_ok() {
                sender.try_send(index).ok();
            }
        };
        std::thread::Builder::new().name("connect".to_owned()).spawn(connect).ok()?;
        if let Ok(first) = accepted.recv_timeout(HEAD_START) {
            return Some(first);
        }
    }
    drop(sender);
    accepted.recv_timeout(CONNECT_WITHIN).ok()
}

/// Asks about each in a thread of its own, and returns the answers in the same order.
pub(crate) fn at_once<T: Sync, A: Send>(all: &[T], ask: impl Fn(&T) -> A + Sync) -> Vec<A> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = all.iter().map(|one| scope.spawn(|| ask(one))).collect();
        let answers = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        answers
            .map(|answer| answer.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Asks about each in a thread of its own, and yields the answers as they arrive, for at most `within`. Unlike
/// [`at_once`], it lets the caller go on without a host that is silent.
pub(crate) fn as_answered<T: Send + 'static, A: Send + 'static>(
    all: impl IntoIterator<Item = T>,
    within: Duration,
    ask: fn(T) -> A,
) -> impl Iterator<Item = A> {
    let ((sender, answers), begun) = (mpsc::sync_channel(0), Instant::now());
    for one in all {
        let sender = sender.clone();
        std::thread::spawn(move || sender.send(ask(one)).ok());
    }
    std::iter::from_fn(move || answers.recv_timeout(within.saturating_sub(begun.elapsed())).ok())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_answer_does_not_wait_for_a_silent_host() {
        let ask = |host: mpsc::Receiver<&'static str>| host.recv().unwrap_or("gone");
        let [(first, silent), (second, answering)] = [(); 2].map(|()| mpsc::sync_channel(1));
        second.send("second").expect("there is room");
        let mut answers = as_answered([silent, answering], Duration::from_hours(1), ask);
        assert_eq!(answers.next(), Some("second"));
        first.send("first").expect("there is room");
        assert_eq!(Vec::from_iter(answers), ["first"]);

        let (_never, silent) = mpsc::sync_channel(1);
        assert_eq!(as_answered([silent], Duration::ZERO, ask).next(), None);
    }

    #[test]
    fn an_address_that_does_not_answer_is_passed_over() -> anyhow::Result<()> {
        let (full, open) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
        let addresses = [full.local_addr()?, open.local_addr()?];
        // With its queue full, a listener ignores further connections, as a dead host does.
        rustix::net::listen(&full, 0)?;
        let _queued = TcpStream::connect(addresses[0])?;
        assert_eq!(first_to_accept(addresses), Some(1));
        assert_eq!(first_to_accept([addresses[0]]), None);
        Ok(())
    }
}
