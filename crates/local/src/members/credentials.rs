//! An identity for each process of a development cluster, issued as it starts.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use installation::host::identity::{ensure_identity, instance_identity};
use tls::Identity;

use super::api::IDENTITY;
use super::member::{Member, Role};
use crate::directory::layout::Layout;
use crate::directory::names::MAIN_VOLUME;
use crate::directory::saved::Saved;

/// The directory of a member's identity, if the cluster has TLS.
pub(crate) fn of(
    member: &Member,
    layout: &Layout,
    saved: &Saved,
) -> anyhow::Result<Option<PathBuf>> {
    let volume = member.instance.as_ref().map_or(MAIN_VOLUME, |instance| &instance.cluster);
    let (identity, user) = match member.role {
        Role::Control | Role::Router => (member.name.clone(), None),
        Role::Agent => ("admin/agent".to_owned(), None),
        Role::Api => (IDENTITY.to_owned(), None),
        Role::Node => (format!("node/{}", member.name), None),
        Role::Compute => (instance_identity(volume, &member.name), Some("postgres")),
    };
    saved.tls.then(|| ensure_identity(&layout.tls(), &identity, user)).transpose()
}

/// An identity for a process that was started by hand, without `--tls`, if `control` is a development cluster's and
/// that cluster is this user's.
pub fn join(control: &str, identity: &str, user: Option<&str>) -> anyhow::Result<Option<PathBuf>> {
    let own = rustix::process::geteuid().as_raw();
    let is_own = |dir: &PathBuf| {
        std::fs::symlink_metadata(dir).is_ok_and(|it| it.uid() == own && it.is_dir())
    };
    let dir = tls::development_directory(control).filter(is_own);
    // The control plane explains a bad name better.
    let dir = dir.filter(|_| identity.parse::<Identity>().is_ok());
    dir.map(|dir| ensure_identity(&dir, identity, user)).transpose()
}
