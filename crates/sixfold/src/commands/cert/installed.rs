//! `sixfold cert` on a host that `sixfold init` or `sixfold join` has set up.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use tls::{Authority, Issued, Request};

use super::args::{CertArgs, CertCommand, Step};
use crate::commands::host::service::certificates::rotation::Record;
use crate::commands::host::service::certificates::temporary_identities;
use crate::commands::services::paths::Paths;
use crate::output::say;

/// `--dir`, or this host's own directory if the default one does not exist.
pub(super) fn directory(args: &CertArgs) -> anyhow::Result<PathBuf> {
    let (host, is_new) =
        (Paths::new(Path::new("/"))?, matches!(args.command, CertCommand::Init { .. }));
    let is_chosen = is_new || args.dir_is_given.0 || args.dir.exists();
    Ok(if !is_chosen && host.join_file().exists() { host.tls } else { args.dir.clone() })
}

/// The host whose CA, or whose CA for etcd, is in this directory.
pub(super) fn host_of(dir: &Path) -> Option<Paths> {
    let spellings = [std::path::absolute(dir).ok()?, dir.canonicalize().ok()?];
    let roots = spellings.iter().flat_map(|dir| dir.ancestors().skip(2).take(2));
    roots.filter_map(|root| Paths::new(root).ok()).find(|paths| {
        paths.join_file().exists() && (is_same(&paths.tls, dir) || is_same(&paths.etcd_tls(), dir))
    })
}

fn is_same(first: &Path, second: &Path) -> bool {
    first
        .canonicalize()
        .is_ok_and(|first| second.canonicalize().is_ok_and(|second| first == second))
}

/// Renews every identity that is neither revoked nor meant to end. The host would keep one of those valid for ever.
pub(super) fn renew(authority: &Authority, valid_for: Duration) -> anyhow::Result<Vec<Issued>> {
    let (temporary, mut all) = (temporary_identities(authority)?, authority.identities()?);
    all.retain(|old| !old.is_revoked && !temporary.contains(&old.identity));
    let renew = |old: Issued| {
        let mut request = Request::new(old.identity);
        (request.valid_for, request.into) = (valid_for, Some(old.dir));
        Ok(authority.issue(&request)?)
    };
    all.into_iter().map(renew).collect()
}

/// Says what a change on one host leaves to the operator.
pub(super) fn explain(authority: &Authority) -> anyhow::Result<()> {
    for identity in temporary_identities(authority)? {
        say(&format!(
            "{identity} is temporary, and is not renewed; `sixfold cert issue {identity}` makes it last"
        ));
    }
    say("this has changed only this host; each of the others has its own copy of the CA");
    Ok(())
}

/// Refuses a manual step of a rotation that would break the installation.
pub(super) fn check_step(
    paths: &Paths,
    dir: &Path,
    step: Step,
    has_own_ca: bool,
) -> anyhow::Result<()> {
    const ADVICE: &str =
        "run `sixfold cert rotate-ca` without a step, which replaces both CAs on all hosts";
    if Record::read(paths)?.is_some_and(|record| record.step.is_under_way()) {
        bail!("a rotation of the whole installation is under way; to complete it, {ADVICE}");
    }
    ensure!(
        has_own_ca || !matches!(step, Step::Prepare),
        "this would give each host a different CA; {ADVICE}"
    );
    // With an expired CA there is no control plane to lose, and none to coordinate a rotation.
    let has_expired = Authority::open(dir)?.trusted()?.iter().any(|ca| ca.remaining().is_none());
    ensure!(
        has_expired || is_same(&paths.tls, dir),
        "etcd reads its CAs only when it starts, so its members would refuse each other; {ADVICE}"
    );
    Ok(())
}
