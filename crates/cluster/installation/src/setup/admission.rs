//! What `join` learns from a running installation before it changes the machine, and what it then does with that.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use admin::policy::{Files as _, Imports};
use anyhow::{Context as _, bail, ensure};
use registry::Client;
use registry::policy::{Exposure, HostFacts, Policy};
use system::say;
use tls::{Authority, Credentials, Request, Role, Signer};

use crate::client::membership::{Admission, JOIN};
use crate::client::policy::ask_hosts;
use crate::client::remote::{RemoteHost, Unanswered};
use crate::host::files::{CONTROL_SERVICES, forget_control_services};
use crate::host::invitation::Invitation;
use crate::host::paths::Paths;
use crate::host::plan::{CONTROL_PORT, Host, Plan, addresses};
use crate::host::secrets::CA;
use crate::host::server_ca::now;
use crate::host::shared_rules::HostRules;
use crate::maintenance::is_up;
use crate::policy::{self, HostFiles};

const DAY: u64 = 24 * 3600;

/// An identity for the time before the host has its own. Its files go when this is dropped.
pub(super) struct Visitor {
    credentials: Arc<Credentials>,
    _dir: tempfile::TempDir,
}

impl Visitor {
    fn new([certificate, key]: [&str; 2], trusted: &str) -> anyhow::Result<Visitor> {
        let dir = tempfile::tempdir().context("cannot create a temporary directory")?;
        for (name, text) in [("tls.crt", certificate), ("tls.key", key), ("ca.crt", trusted)] {
            durable::replace(&dir.path().join(name), text)?;
        }
        Ok(Visitor { credentials: Credentials::load(dir.path())?, _dir: dir })
    }

    /// An administrator for an hour, signed with a join file's CA.
    pub fn of_ca(ca: &Signer, trusted: &str) -> anyhow::Result<Visitor> {
        let identity = format!("admin/{}", ca.host().unwrap_or("joining")).parse()?;
        let [certificate, key] =
            ca.issue(Some(&identity), Vec::new(), &(now().saturating_sub(DAY)..=now() + 3600))?;
        Visitor::new([&certificate, &key], trusted)
    }

    fn host(&self, address: IpAddr) -> RemoteHost {
        RemoteHost::with_credentials(
            &address.to_string(),
            "",
            address,
            Some(Arc::clone(&self.credentials)),
        )
    }

    /// The policy, from those of these hosts that answer. One that is new itself has none yet.
    pub fn ask(&self, hosts: impl Iterator<Item = IpAddr>) -> Option<Policy> {
        ask_hosts(&Vec::from_iter(hosts.map(|address| self.host(address))))
            .filter(|policy| policy.hosts().next().is_some())
    }

    pub fn control(&self, plan: &Plan) -> Client {
        Client::with_credentials(
            &addresses(&plan.hosts, "", CONTROL_PORT).join(","),
            Some(Arc::clone(&self.credentials)),
        )
    }
}

/// Exchanges an invitation for what a host needs.
pub(super) fn redeem(invitation: &Invitation, more: &[IpAddr]) -> anyhow::Result<Admission> {
    let visitor = Visitor::new([&invitation.certificate, &invitation.key], &invitation.trusted)
        .context("this invitation is damaged; copy it again")?;
    let certificate = visitor.credentials.snapshot().certificate().clone();
    ensure!(
        certificate.remaining().is_some(),
        "this invitation expired at {}; run `sixfold host invite` again",
        certificate.expires()
    );
    let mut silence = anyhow::anyhow!("it names no host");
    for address in more.iter().chain(&invitation.control_hosts) {
        match visitor.host(*address).post(JOIN, &()) {
            Err(error) if error.is::<Unanswered>() => silence = error,
            answered => return answered,
        }
    }
    Err(silence.context("no control host accepts this invitation; if it has been used or revoked, run `sixfold host invite` again"))
}

/// Refuses a name that a running host has at another address, and an address that has another name.
pub(super) fn check_with_control_plane(control: &Client, host: &Host) -> anyhow::Result<()> {
    let hosts = RemoteHost::all(control).context("a further host joins only while the control plane answers; --no-start writes its files without")?;
    for other in hosts {
        match (other.name == host.name.as_str(), other.address == host.address) {
            (true, false) if is_up(control, &other.name)? => {
                bail!(
                    "the host {} is running at {}; choose another --name",
                    other.name,
                    other.address
                )
            }
            (true, _) => ensure!(
                other.zone == host.zone.as_str(),
                "the host {} is in zone {}; choose another --name",
                other.name,
                other.zone
            ),
            (false, true) => bail!(
                "{} is the address of {1}; join with that name, or run `sixfold host remove {1}` first",
                other.address,
                other.name
            ),
            (false, false) => {}
        }
    }
    Ok(())
}

/// Gives the host the policy before it has identities or services, so that it never admits anyone whom the others refuse.
/// `theirs` is `None` if the installation has not been reached.
pub(super) fn adopt(
    paths: &Paths,
    plan: &Plan,
    host: &Host,
    theirs: Option<&Policy>,
) -> anyhow::Result<()> {
    if !paths.config("agent").exists() {
        if theirs.is_some() || plan.has_run || !plan.hosts.contains(host) {
            HostRules::Unknown.write(&paths.agent())?;
        } else {
            // It seems to found the installation, but its join file may be an early copy.
            HostFiles(paths).set_imports(Imports::AfterUpgrade)?;
        }
    }
    let Some(theirs) = theirs else { return Ok(()) };
    let (name, authority) = (host.name.as_str(), Authority::open(&paths.tls)?);
    let mut merged = policy::merged_with(paths, theirs)?;
    let earlier = policy::of_other_machines(&merged, &authority, name)?;
    if !earlier.is_empty() {
        say(&format!(
            "revoking the certificates of the machine that was {name}; unless its disks are erased, see \"A disk in other hands\" in the manual"
        ));
        merged.revoke(earlier);
        let held_ca = merged.get::<HostFacts>(name).is_some_and(|facts| facts.holds_ca);
        let held = policy::fingerprints(plan).into_iter().filter(|(kind, _)| held_ca || kind != CA);
        let secrets = held.filter_map(|(kind, found)| Some((kind, found.into_iter().next()?)));
        merged.set(&format!("{name}.earlier-{}", now()), &Exposure { secrets: secrets.collect() });
    }
    let was_removed = merged.get::<HostFacts>(name).is_some_and(|facts| facts.address.is_none());
    if was_removed {
        let revoked = theirs.revoked();
        let is_same_machine =
            authority.issue_records()?.iter().any(|record| revoked.contains(&record.serial));
        // Under the name itself, `--erased` would remove this host.
        if let Some(exposure) = merged
            .get::<Exposure>(name)
            .filter(|found| !is_same_machine && !found.secrets.is_empty())
        {
            merged.set(&format!("{name}.earlier-{}", now()), &exposure);
        }
        merged.set(name, &Exposure::default());
        merged.set(name, &HostFacts { address: Some(host.address), ..HostFacts::default() });
        if !plan.hosts.contains(host) {
            forget_control_services(paths, &CONTROL_SERVICES)?;
        }
        issue_again(&paths.tls)?;
    }
    policy::apply(paths, &merged, true)
}

/// A removal has revoked the certificates of the host's services. Those of people have no address.
fn issue_again(tls: &Path) -> anyhow::Result<()> {
    let authority = Authority::open(tls)?;
    let is_delegated = authority.signer()?.host().is_some();
    for issued in authority.identities()? {
        let is_of_control = issued.identity.role() == Role::Control
            || issued
                .identity
                .name()
                .is_some_and(|name| name.starts_with("api-") || name.starts_with("dns-"));
        if issued.certificate.hosts.is_empty() || is_of_control && is_delegated {
            continue;
        }
        let mut request = Request::new(issued.identity);
        request.into = Some(issued.dir);
        authority.issue(&request)?;
    }
    Ok(())
}
