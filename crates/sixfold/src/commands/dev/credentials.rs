//! TLS in a development cluster: a CA in `DIR/tls`, and an identity for each process, issued as it starts.

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use tls::{Authority, Credentials, Identity, Mode, Request};

use super::args::{DevSecurity, Switch};
use super::layout::{Layout, MAIN_VOLUME, Saved};
use super::member::{Member, Role};
use crate::cli::security::act_as;
use crate::output::say;
use system::privileges::{User, is_root};

/// A certificate with less time left is renewed when its process starts.
const RENEW_WITHIN: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// The directory of a cluster's CA and identities.
pub(crate) fn directory(layout: &Layout) -> PathBuf {
    let dir = layout.dir.join("tls");
    // A later region has a link to the first one's.
    dir.canonicalize().unwrap_or(dir)
}

/// Applies the options. A new cluster has TLS; one from an earlier release stays as it is.
pub(super) fn configure(
    args: &DevSecurity,
    layout: &Layout,
    saved: &mut Saved,
    is_new: bool,
) -> anyhow::Result<()> {
    saved.secure |= args.secure;
    ensure!(
        !saved.secure || args.tls != Some(Switch::Off),
        "a cluster that was started with --secure cannot turn TLS off; choose another --dir"
    );
    saved.tls = saved.secure || args.tls.map_or(saved.tls || is_new, |given| given == Switch::On);
    if !saved.tls {
        say("warning: TLS between this cluster's processes is off; turn it on with --tls on");
        return Ok(());
    }
    let dir = directory(layout);
    let authority = match Authority::exists(&dir) {
        true => Authority::open(&dir)?,
        false => Authority::create(&dir, None)?,
    };
    authority.set_mode(if saved.secure { Mode::Require } else { Mode::Development })?;
    act_as(&ensure_identity(&dir, "admin", None)?)
}

/// Has a command act as the cluster's administrator.
pub(super) fn act_as_admin(layout: &Layout, saved: &Saved) -> anyhow::Result<()> {
    if !saved.tls {
        return Ok(());
    }
    match act_as(&directory(layout).join("admin")) {
        // The control plane still answers, but the storage nodes do not.
        Err(error) if !saved.secure => say(&format!("warning: {error:#}")),
        outcome => outcome?,
    }
    Ok(())
}

/// The directory of a member's identity, if the cluster has TLS.
pub(super) fn of(
    member: Member,
    layout: &Layout,
    saved: &Saved,
) -> anyhow::Result<Option<PathBuf>> {
    let volume = saved.served.get(member.name).map_or(MAIN_VOLUME, |served| &served.volume);
    let (identity, user) = match member.role {
        Role::Control | Role::Router => (member.name.to_owned(), None),
        Role::Agent => ("admin/agent".to_owned(), None),
        Role::Api => (super::api::IDENTITY.to_owned(), None),
        Role::Node => (format!("node/{}", member.name), None),
        Role::Compute => (instance_identity(volume, member.name), Some("postgres")),
    };
    saved.tls.then(|| ensure_identity(&directory(layout), &identity, user)).transpose()
}

/// The identity of an instance on a volume, whatever suffix the volume's name has for the moment.
pub(crate) fn instance_identity(volume: &str, name: &str) -> String {
    format!("instance/{}/{name}", volume.split('.').next().unwrap_or(volume))
}

/// An identity for a process that was started by hand, without `--tls`, if `control` is a development cluster's and
/// that cluster is this user's.
pub(crate) fn join(
    control: &str,
    identity: &str,
    user: Option<&str>,
) -> anyhow::Result<Option<PathBuf>> {
    let own = rustix::process::geteuid().as_raw();
    let is_own = |dir: &PathBuf| {
        std::fs::symlink_metadata(dir).is_ok_and(|it| it.uid() == own && it.is_dir())
    };
    let dir = tls::development_directory(control).filter(is_own);
    // The control plane explains a bad name better.
    let dir = dir.filter(|_| identity.parse::<Identity>().is_ok());
    dir.map(|dir| ensure_identity(&dir, identity, user)).transpose()
}

/// Issues a certificate unless there is one that lasts; root gives it to `user`.
pub(crate) fn ensure_identity(
    dir: &Path,
    identity: &str,
    user: Option<&str>,
) -> anyhow::Result<PathBuf> {
    ensure_identity_at(dir, identity, user, None)
}

/// The same for a process that listens on this address, which clients such as Prometheus look for in the certificate.
pub(crate) fn ensure_identity_at(
    dir: &Path,
    identity: &str,
    user: Option<&str>,
    address: Option<IpAddr>,
) -> anyhow::Result<PathBuf> {
    let mut request = Request::new(identity.parse()?);
    let own = dir.join(request.identity.directory());
    let address = address.map(|address| address.to_string());
    let will_do = Credentials::load(&own).is_ok_and(|credentials| {
        let snapshot = credentials.snapshot();
        let certificate = snapshot.certificate();
        certificate.remaining() >= Some(RENEW_WITHIN)
            && address.iter().all(|address| certificate.hosts.contains(address))
    });
    if !will_do {
        request.hosts =
            ["localhost", "127.0.0.1"].map(str::to_owned).into_iter().chain(address).collect();
        Authority::open(dir)?.issue(&request)?;
    }
    if let Some(user) = user.filter(|_| is_root()) {
        User::find(user)?.own(&own)?;
    }
    Ok(own)
}
