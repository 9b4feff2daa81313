//! Gives people identities, lists them, and revokes them on every host.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use registry::Client;
use registry::policy::{Grant, HostCa, Policy, Revocation};
use registry::scope::Scope;
use system::say;
use tls::{Identity, Request};

use super::hosts::{catch_up, name_absent};
use crate::certificates::issuer::Issuer;
use crate::host::local::LocalHost;
use crate::host::paths::Paths;
use crate::host::server_ca::now;

/// The end of a grant that has none.
pub const NEVER: u64 = u64::MAX;

/// A certificate that gives a person access.
#[derive(Clone, Debug)]
pub struct Holder {
    pub serial: String,
    pub grant: Grant,
}

fn current(policy: &Policy) -> Vec<Holder> {
    let (revoked, now) = (policy.revoked(), now());
    let valid = policy
        .all::<Grant>()
        .filter(|(serial, grant)| grant.expires >= now && !revoked.contains(*serial));
    let mut all =
        Vec::from_iter(valid.map(|(serial, grant)| Holder { serial: serial.to_owned(), grant }));
    // A machine that has used an invitation is an administrator, also before it has become a host.
    let is_unlisted = |(serial, ca): &(&str, HostCa)| {
        !revoked.contains(*serial) && policy.hosts().all(|(name, _)| name != ca.host)
    };
    all.extend(policy.all::<HostCa>().filter(is_unlisted).map(|(serial, ca)| {
        let grant = Grant {
            identity: format!("admin/{}", ca.host),
            expires: NEVER,
            by: "an invitation".to_owned(),
            ..Grant::default()
        };
        Holder { serial: serial.to_owned(), grant }
    }));
    all.sort_by(|a, b| {
        (&a.grant.identity, a.grant.expires).cmp(&(&b.grant.identity, b.grant.expires))
    });
    all
}

/// A client of this host's control plane.
pub fn connect(paths: &Paths) -> anyhow::Result<Client> {
    LocalHost::read(paths)?.connect()
}

/// The certificates of people that are neither revoked nor expired.
pub fn holders(control: &Client) -> anyhow::Result<Vec<Holder>> {
    Ok(current(&control.policy()?))
}

/// Issues `user/NAME` into a directory below `out`, and returns that. The name's earlier certificates are revoked, so that
/// a narrower scope replaces a wider one.
pub fn grant(
    paths: &Paths,
    name: &str,
    scope: &Scope,
    valid_for: Duration,
    out: &Path,
) -> anyhow::Result<(PathBuf, Holder)> {
    let identity: Identity =
        format!("user/{}", name.strip_prefix("user/").unwrap_or(name)).parse()?;
    ensure!(valid_for >= Duration::from_secs(60), "--valid-for must be at least a minute");
    let issuer = Issuer::open(paths)?;
    catch_up(&issuer.control)?;
    let replaces =
        holders(&issuer.control)?.iter().any(|old| old.grant.identity == identity.to_string());
    let mut request = Request::new(identity.clone());
    (request.valid_for, request.into) = (valid_for, Some(out.join(identity.directory())));
    let (issued, grant) =
        issuer.issue(&request, Grant { scope: Some(scope.clone()), ..Grant::default() })?;
    let serial = issued.certificate.serial;
    issuer.control.change_policy(|policy| {
        for earlier in current(policy)
            .iter()
            .filter(|old| old.grant.identity == grant.identity && old.serial != serial)
        {
            policy.set(&earlier.serial, &Revocation::default());
        }
    })?;
    if replaces {
        say(&format!("revoked the earlier identity of {identity}, which the new one replaces"));
    }
    Ok((issued.dir, Holder { serial, grant }))
}

/// The certificates that `who` stands for: an identity, a name without its role, or a serial number.
fn select(policy: &Policy, who: &str) -> anyhow::Result<Vec<Holder>> {
    let (mut all, serial) = (current(policy), tls::serial_number(who));
    let is_exact = |one: &Holder| one.grant.identity == who || Some(&one.serial) == serial.as_ref();
    if all.iter().any(is_exact) {
        all.retain(is_exact);
        return Ok(all);
    }
    all.retain(|one| one.grant.identity.split_once('/').is_some_and(|(_, name)| name == who));
    if let Some(other) = all.iter().find(|one| one.grant.identity != all[0].grant.identity) {
        bail!(
            "{who} may be {} or {}; give the whole identity",
            all[0].grant.identity,
            other.grant.identity
        );
    }
    Ok(all)
}

fn revoke_selected(control: &Client, who: &str) -> anyhow::Result<Vec<Holder>> {
    // So that the store has what the hosts have just issued. A host that fails must not delay a revocation.
    catch_up(control).ok();
    let selected = select(&control.policy()?, who)?;
    if selected.is_empty() {
        return Ok(selected);
    }
    let is_serial = |one: &Holder| tls::serial_number(who).as_ref() == Some(&one.serial);
    control.change_policy(|policy| {
        for one in &selected {
            let identity = (!is_serial(one)).then(|| one.grant.identity.clone());
            policy.set(&one.serial, &Revocation { identity, ..Revocation::default() });
        }
    })?;
    let is_own = tls::installed().is_some_and(|own| {
        selected.iter().any(|one| one.serial == own.snapshot().certificate().serial)
    });
    if !is_own {
        let following = catch_up(control)
            .context("the revocation is recorded, but not in force on every host yet")?;
        name_absent(control, &following)?;
    }
    Ok(selected)
}

/// Revokes a person's certificates, and returns them once every host that is up refuses them.
pub fn revoke(control: &Client, who: &str) -> anyhow::Result<Vec<Holder>> {
    let revoked = revoke_selected(control, who)?;
    ensure!(
        !revoked.is_empty(),
        "no valid certificate belongs to {}; see `sixfold access list`",
        input::abbreviate(who, 80)
    );
    Ok(revoked)
}

/// The same for `sixfold cert revoke` on a host, which also takes the identities of services. Those are left to the caller.
pub fn revoke_if_personal(paths: &Paths, what: &str) -> anyhow::Result<Vec<Holder>> {
    // A name without its role is no identity.
    if tls::serial_number(what).is_none() {
        what.parse::<Identity>()?;
    }
    revoke_selected(&connect(paths)?, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_has_used_an_invitation_is_listed_until_it_is_a_host() -> anyhow::Result<()> {
        let mut policy = Policy::default();
        policy.set("c1", &HostCa { host: "host4".into() });
        assert_eq!(select(&policy, "host4")?.len(), 1);
        policy.set(
            "host4",
            &registry::policy::HostFacts {
                address: Some([10, 0, 0, 4].into()),
                ..Default::default()
            },
        );
        assert!(current(&policy).is_empty());
        Ok(())
    }

    #[test]
    fn a_name_stands_for_one_identitys_valid_certificates() -> anyhow::Result<()> {
        let mut policy = Policy::default();
        for (serial, identity, expires) in [
            ("a1", "user/ann", u64::MAX),
            ("a2", "user/ann", u64::MAX),
            ("a3", "user/ann", 1),
            ("a4", "user/ann", u64::MAX),
            ("b1", "user/bo", u64::MAX),
            ("b2", "admin/bo", u64::MAX),
        ] {
            policy.set(serial, &Grant { identity: identity.into(), expires, ..Grant::default() });
        }
        policy.set("a4", &Revocation::default());
        let serials = |who| {
            select(&policy, who).map(|all| Vec::from_iter(all.into_iter().map(|one| one.serial)))
        };
        assert_eq!(serials("ann")?, ["a1", "a2"]);
        assert_eq!(serials("admin/bo")?, ["b2"]);
        assert!(serials("nobody")?.is_empty());
        assert!(serials("bo").is_err_and(|error| error.to_string().contains("whole identity")));
        Ok(())
    }
}
