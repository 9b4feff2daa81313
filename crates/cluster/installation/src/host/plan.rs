//! The join file: an installation's control hosts, and the CAs with which each host signs its own identities.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
pub(crate) use registry::policy::Member as Host;
use serde::{Deserialize, Serialize};
use tls::Signer;

use super::secrets::values::Secrets;
use super::server_ca::ServerCa;

pub(crate) const FORMAT: u32 = 1;
/// That of a host which has only a CA of its own. No other host can join with such a file.
pub(crate) const FORMAT_WITHOUT_KEYS: u32 = 2;
const BYTES_MAX: u64 = 1 << 20;
pub(crate) const CONTROL_PORT: u16 = 7300;
/// The host service's port.
pub(crate) const HOST_PORT: u16 = 7310;
pub(crate) const ETCD_PORT: u16 = 2379;
pub(crate) const ETCD_PEER_PORT: u16 = 2380;
pub(crate) const DNS_PORT: u16 = 53;
pub(crate) const DNS_HTTP_PORT: u16 = 7353;

/// A CA's certificate and key, in PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ca {
    pub certificate: String,
    pub key: String,
}

/// See the module's description.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) format: u32,
    /// They run etcd and the control plane.
    pub hosts: Vec<Host>,
    pub(crate) ca: Ca,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) etcd_ca: Option<Ca>,
    #[serde(flatten)]
    pub secrets: Secrets,
    /// The domain, with the CA that clients trust.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_ca: Option<ServerCa>,
    /// Whether etcd has had a quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run: bool,
}

/// Whether this machine has the address.
pub(crate) fn is_local(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Refuses anything but three hosts in three zones.
pub(crate) fn check_hosts(hosts: &[Host]) -> anyhow::Result<()> {
    let addresses: BTreeSet<_> = hosts.iter().map(|host| host.address).collect();
    let zones: BTreeSet<_> = hosts.iter().map(|host| host.zone).collect();
    ensure!(
        [hosts.len(), addresses.len(), zones.len()] == [3; 3]
            && !addresses.iter().any(IpAddr::is_unspecified),
        "an installation starts with three hosts that have different addresses and zones; more can join later"
    );
    Ok(())
}

/// Checks the name and the place of a host beside the control hosts.
pub(crate) fn check_further(control_hosts: &[Host], host: &Host) -> anyhow::Result<()> {
    ensure!(
        registry::is_resource_name(host.name.as_str())
            && host.nodes().iter().all(|node| node.parse::<types::NodeId>().is_ok()),
        "a host's name has at most 13 characters, and does not start with a hyphen"
    );
    ensure!(
        !host.address.is_unspecified(),
        "--address must be one at which the other hosts reach this one"
    );
    ensure!(
        control_hosts
            .iter()
            .all(|it| it == host || it.name != host.name && it.address != host.address),
        "one of the control hosts has this name or address; choose another"
    );
    let zones: Vec<_> = control_hosts.iter().map(|other| other.zone.as_str()).collect();
    ensure!(zones.contains(&host.zone.as_str()), "--az must be one of {}", zones.join(", "));
    Ok(())
}

/// Which of the control hosts this is.
pub(crate) fn own(hosts: &[Host], given: Option<IpAddr>) -> anyhow::Result<Host> {
    let is_own =
        |host: &&Host| given.map_or_else(|| is_local(host.address), |it| it == host.address);
    let all = hosts.iter().map(|host| host.address.to_string()).collect::<Vec<_>>().join(", ");
    match hosts.iter().filter(is_own).collect::<Vec<_>>()[..] {
        [host] => Ok(host.clone()),
        [] => bail!(
            "this host has none of the addresses {all}; add a further host with `sixfold host invite`, or with `sixfold join FILE \
             --name NAME --az ZONE --address ADDRESS`"
        ),
        _ => bail!("this host has several of the addresses {all}; choose one with --address"),
    }
}

/// The content of a join file or an invitation; `-` is standard input.
pub(crate) fn read_bytes(file: &Path) -> anyhow::Result<Vec<u8>> {
    let path = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", file.display()))?;
    let source = if path == file { file.display().to_string() } else { "standard input".into() };
    ensure!(
        !bytes.trim_ascii().is_empty(),
        "{source} is empty; get an invitation or /etc/sixfold/join.json from a control host that is up"
    );
    Ok(bytes)
}

/// The addresses of a service on each of these hosts.
pub(crate) fn addresses(hosts: &[Host], scheme: &str, port: u16) -> Vec<String> {
    hosts.iter().map(|host| format!("{scheme}{}", host.at(port))).collect()
}

impl Plan {
    /// Whether it has the keys of the installation's CAs.
    pub fn holds_ca(&self) -> bool {
        self.format == FORMAT
    }

    /// Reads a join file.
    pub fn read(file: &Path) -> anyhow::Result<Plan> {
        Plan::parse(file, &read_bytes(file)?)
    }

    pub fn parse(file: &Path, bytes: &[u8]) -> anyhow::Result<Plan> {
        let name = file.display();
        let wrong = || {
            format!(
                "{name} is not a join file or an invitation; copy /etc/sixfold/join.json from a control host"
            )
        };
        let text = input::file::decode(bytes).map_err(anyhow::Error::msg).with_context(wrong)?;
        let json: serde_json::Value = serde_json::from_str(&text).with_context(wrong)?;
        let format = json.get("format").and_then(serde_json::Value::as_u64).with_context(wrong)?;
        ensure!(
            [FORMAT, FORMAT_WITHOUT_KEYS].map(u64::from).contains(&format),
            "{name} has format {format}, and this version reads {FORMAT}; install the first host's version"
        );
        // Without the parser's message, which may quote a key.
        let plan: Plan = serde_json::from_value(json).ok().with_context(wrong)?;
        check_hosts(&plan.hosts).with_context(wrong)?;
        ensure!(plan.holds_ca() == plan.etcd_ca.is_some(), wrong());
        Ok(plan)
    }
}

impl Ca {
    pub fn signer(&self) -> anyhow::Result<Signer> {
        Ok(Signer::from_pem(&self.certificate, &self.key)?)
    }
}

impl From<&Signer> for Ca {
    fn from(signer: &Signer) -> Ca {
        Ca { certificate: signer.certificate_pem().to_owned(), key: signer.key_pem().to_owned() }
    }
}

/// Each host extends the certificate by itself, so only the key tells one CA from another.
impl PartialEq for Ca {
    fn eq(&self, other: &Ca) -> bool {
        self.key == other.key
    }
}

impl Eq for Ca {}
