//! The join file: an installation's first three hosts, and the CAs with which each host signs its own identities.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};
use tls::Signer;
use types::{Az, NodeId};

use super::secrets::values::Secrets;
use super::server_ca::ServerCa;

pub(crate) const FORMAT: u32 = 1;
const BYTES_MAX: u64 = 1 << 20;
pub(crate) const CONTROL_PORT: u16 = 7300;
pub(crate) const ETCD_PORT: u16 = 2379;
pub(crate) const ETCD_PEER_PORT: u16 = 2380;
pub(crate) const DNS_PORT: u16 = 53;
pub(crate) const DNS_HTTP_PORT: u16 = 7353;

/// A host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Host {
    /// At most 13 bytes: its storage nodes are NAME-1 and NAME-2.
    #[serde(with = "registry::text")]
    pub name: NodeId,
    #[serde(with = "registry::text")]
    pub zone: Az,
    pub address: IpAddr,
}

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
    pub(crate) etcd_ca: Ca,
    #[serde(flatten)]
    pub secrets: Secrets,
    /// The domain, with the CA that clients trust.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_ca: Option<ServerCa>,
    /// Whether etcd has had a quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run: bool,
}

impl Host {
    pub fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }

    /// The names of its two storage nodes.
    pub fn nodes(&self) -> [String; 2] {
        [1, 2].map(|number| format!("{}-{number}", self.name))
    }

    /// Whether this machine has its address.
    pub fn is_local(&self) -> bool {
        UdpSocket::bind(self.at(0)).is_ok()
    }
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

/// Which of the first hosts this is.
pub(crate) fn own(hosts: &[Host], given: Option<IpAddr>) -> anyhow::Result<Host> {
    let is_own = |host: &&Host| given.map_or_else(|| host.is_local(), |it| it == host.address);
    let all = hosts.iter().map(|host| host.address.to_string()).collect::<Vec<_>>().join(", ");
    match hosts.iter().filter(is_own).collect::<Vec<_>>()[..] {
        [host] => Ok(host.clone()),
        [] => bail!(
            "this host has none of the addresses {all}; add a further host with `sixfold join FILE \
             --name NAME --az ZONE --address ADDRESS`"
        ),
        _ => bail!("this host has several of the addresses {all}; choose one with --address"),
    }
}

impl Plan {
    /// Reads a join file; `-` is standard input.
    pub fn read(file: &Path) -> anyhow::Result<Plan> {
        let path = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
        let (name, mut bytes) = (file.display(), Vec::new());
        File::open(path)
            .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
            .with_context(|| format!("cannot read {name}"))?;
        let wrong = || {
            format!("{name} is not a join file; copy /etc/sixfold/join.json from the first host")
        };
        let text = input::file::decode(&bytes).map_err(anyhow::Error::msg).with_context(wrong)?;
        let json: serde_json::Value = serde_json::from_str(&text).with_context(wrong)?;
        let format = json.get("format").and_then(serde_json::Value::as_u64).with_context(wrong)?;
        ensure!(
            format == u64::from(FORMAT),
            "{name} has format {format}, and this version reads {FORMAT}; install the first host's version"
        );
        // Without the parser's message, which may quote a key.
        let plan: Plan = serde_json::from_value(json).ok().with_context(wrong)?;
        check_hosts(&plan.hosts).with_context(wrong)?;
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
