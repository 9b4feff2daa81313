//! Unattended changes to a CA's directory: what a renewal keeps and refuses, and replacing the CA.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tls::{Authority, Certificate, Credentials, Renewable, Request, Signer};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn authority() -> (tempfile::TempDir, Authority) {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::create(dir.path(), None).expect("a CA");
    (dir, authority)
}

fn request(identity: &str) -> Request {
    Request::new(identity.parse().expect("an identity"))
}

/// The directory of an identity that ended in 2023.
fn expired(authority: &Authority, identity: &str) -> PathBuf {
    authority.issue_until(&request(identity), 1_700_000_000).expect("issued").dir
}

fn renew(authority: &Authority) -> Vec<String> {
    let renewed = authority.renew_due(|_| false).expect("checked").renewed;
    renewed.iter().map(|one| one.identity.to_string()).collect()
}

fn certificate(dir: &Path) -> Certificate {
    Certificate::read_all(&dir.join("tls.crt")).expect("read").remove(0)
}

#[test]
fn a_renewal_keeps_owners_groups_and_modes() {
    let (_dir, authority) = authority();
    let node = expired(&authority, "node/a1");
    let (key, public) = (node.join("tls.key"), node.join("tls.crt"));
    // Only root can.
    chown(&key, Some(4001), Some(4002)).ok();
    fs::set_permissions(&key, Permissions::from_mode(0o640)).expect("set");
    fs::set_permissions(&public, Permissions::from_mode(0o644)).expect("set");
    let access = || {
        let found = [&key, &public].map(|path| fs::metadata(path).expect("there"));
        found.map(|file| (file.uid(), file.gid(), file.mode()))
    };
    let before = access();
    assert_eq!(renew(&authority), ["node/a1"]);
    assert_eq!(access(), before);
    Credentials::load(&node).expect("loaded").check_own().expect("valid");
}

#[test]
fn a_directory_gets_no_identity_that_it_does_not_prove() {
    let ((_dir, authority), (_other, foreign)) = (authority(), self::authority());
    let copy = |from: &Path, to: &Path| {
        for name in ["tls.crt", "tls.key"] {
            fs::copy(from.join(name), to.join(name)).expect("copied");
        }
    };
    expired(&authority, "node/revoked");
    authority.revoke("node/revoked").expect("revoked");
    copy(&expired(&foreign, "node/foreign"), &expired(&authority, "node/foreign"));
    copy(&expired(&authority, "admin"), &expired(&authority, "node/misplaced"));
    fs::write(expired(&authority, "node/damaged").join("tls.crt"), "nonsense").expect("written");
    let linked = expired(&authority, "node/linked");
    fs::rename(linked.join("tls.key"), linked.join("moved")).expect("moved");
    symlink("moved", linked.join("tls.key")).expect("linked");

    let done = authority.renew_due(|_| false).expect("checked");
    let renewed: Vec<_> = done.renewed.iter().filter_map(|one| one.dir.file_name()).collect();
    assert_eq!(renewed, ["admin"]);
    assert_eq!(done.errors.len(), 2, "{:?}", done.errors);
}

#[test]
fn an_interrupted_replacement_is_completed() {
    let (_dir, authority) = authority();
    let key = authority.issue(&request("etcd/host1")).expect("issued").dir.join("tls.key");
    assert!(renew(&authority).is_empty());
    let unused = Signer::generate().expect("a key");
    let both = unused.key_pem().to_owned() + &fs::read_to_string(&key).expect("read");
    fs::write(&key, both).expect("written");
    assert_eq!(renew(&authority), ["etcd/host1"]);
    assert_eq!(fs::read_to_string(&key).expect("read").matches("BEGIN").count(), 1);
}

#[test]
fn concurrent_issues_leave_a_certificate_with_its_key() {
    let (dir, authority) = authority();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..5).for_each(|_| drop(expired(&authority, "router"))));
        }
    });
    Credentials::load(&dir.path().join("router")).expect("loaded");
}

#[test]
fn replacing_the_ca_keeps_other_cas_and_the_end_of_a_temporary_identity() {
    let (_dir, authority) = authority();
    let old = authority.certificate().expect("read");
    let [new, other_region] = [(); 2].map(|()| Signer::generate().expect("a CA"));
    let node = authority.issue(&request("node/a1")).expect("issued");
    let guest = authority.issue(&request("operator/guest")).expect("issued");
    let is_guest = |one: &Renewable| one.identity == guest.identity;
    assert!(authority.sign_with(&new, DAY, is_guest).is_err());
    for ca in [&other_region, &new, &new] {
        authority.trust(ca).expect("trusted");
    }
    assert_eq!(Credentials::load(&node.dir).expect("loaded").snapshot().trusted().len(), 3);
    assert!(authority.distrust(&old).is_err());

    authority.sign_with(&new, DAY, is_guest).expect("switched");
    let switched = certificate(&node.dir);
    assert!(switched.remaining() <= Some(DAY));
    assert_eq!(certificate(&guest.dir).not_after, guest.certificate.not_after);
    authority.sign_with(&new, DAY, is_guest).expect("repeated");
    assert_eq!(certificate(&node.dir), switched);

    (0..2).for_each(|_| authority.distrust(&old).expect("distrusted"));
    for dir in [&node.dir, &guest.dir] {
        let loaded = Credentials::load(dir).expect("valid without the old CA").snapshot();
        assert_eq!(loaded.trusted(), [&other_region, &new].map(|ca| ca.certificate().clone()));
    }
}
