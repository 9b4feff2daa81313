//! Sessions in memory, credentials on disk, and the parsers under random input.

use std::io::{self, ErrorKind::PermissionDenied};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, SanType, date_time_ymd,
};

use tls::{
    Authority, Certificate, Credentials, Expect, Identity, Mode, Request, Revoked, Role, Session,
};

fn authority() -> (tempfile::TempDir, Authority) {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::create(dir.path(), None).expect("a CA");
    (dir, authority)
}

fn request(identity: &str) -> Request {
    Request::new(identity.parse().expect("an identity"))
}

fn issue(authority: &Authority, identity: &str) -> Arc<Credentials> {
    Credentials::load(&authority.issue(&request(identity)).expect("issued").dir).expect("loaded")
}

/// Sends `bytes` and whatever else is due; returns what the other side can read.
fn carry(from: &mut Session, to: &mut Session, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let (mut wire, mut read) = (Vec::new(), Vec::new());
    from.write_all(bytes, &mut wire)?;
    to.receive(&wire, |plaintext| read.extend_from_slice(plaintext))?;
    Ok(read)
}

fn connect(
    client: &Arc<Credentials>,
    server: &Arc<Credentials>,
    expect: Expect,
) -> io::Result<(Session, Session)> {
    let mut client = Session::connect(Some(Arc::clone(client)), expect)?;
    let mut server = Session::accept(Some(Arc::clone(server)));
    let mut read = carry(&mut client, &mut server, b"hello")?;
    carry(&mut server, &mut client, b"")?;
    read.extend(carry(&mut client, &mut server, b"")?);
    assert_eq!(read, b"hello");
    Ok((client, server))
}

#[test]
fn both_sides_learn_the_others_identity_and_a_wrong_server_is_told_nothing() {
    let (_dir, ca) = authority();
    let (instance, node) = (issue(&ca, "instance/main/db1"), issue(&ca, "node/a1"));
    let (client, server) = connect(&instance, &node, Expect::Role(Role::Node)).expect("open");
    assert_eq!(client.identity(), Some(node.identity()));
    assert_eq!(server.identity(), Some(instance.identity()));
    for wrong in [Expect::Role(Role::Control), Expect::InstanceOf("other".to_owned())] {
        let mut client = Session::connect(Some(Arc::clone(&node)), wrong).expect("begun");
        let mut server = Session::accept(Some(Arc::clone(&instance)));
        carry(&mut client, &mut server, b"secret").expect("the first flight");
        assert_eq!(
            carry(&mut server, &mut client, b"").expect_err("wrong").kind(),
            PermissionDenied
        );
        assert!(!client.has_unsent());
    }
}

#[test]
fn keys_are_exchanged_with_x25519() {
    let (_dir, ca) = authority();
    let node = issue(&ca, "node/a1");
    let mut server = Session::accept(Some(Arc::clone(&node)));
    let mut client = Session::connect(Some(node), Expect::Role(Role::Node)).expect("begun");
    carry(&mut client, &mut server, b"").expect("the first flight");
    let mut answer = Vec::new();
    server.write_all(b"", &mut answer).expect("the second flight");
    // RFC 8446, 4.2.8: the extension, its length, the group and the key's length.
    let key_share = [0, 51, 0, 36, 0, 29, 0, 32];
    assert!(answer.windows(key_share.len()).any(|bytes| bytes == key_share));
}

#[test]
fn a_changed_bit_ends_the_session() {
    let (_dir, ca) = authority();
    let node = issue(&ca, "node/a1");
    let (mut client, mut server) = connect(&node, &node, Expect::Anyone).expect("open");
    let mut wire = Vec::new();
    client.write_all(b"a batch", &mut wire).expect("encrypted");
    wire[8] ^= 1;
    assert!(server.receive(&wire, |_| panic!("it was handed over")).is_err());
}

#[test]
fn a_revocation_ends_an_open_session_at_once_on_either_side_and_a_renewal_does_not() {
    let (_dir, ca) = authority();
    let (router, node) = (issue(&ca, "router"), issue(&ca, "node/a1"));
    let (mut client, mut server) = connect(&router, &node, Expect::Anyone).expect("open");
    let reload = || assert!(router.reload().expect("read") && node.reload().expect("read"));
    ca.renew(Duration::from_secs(600)).expect("renewed");
    reload();
    assert_eq!(carry(&mut client, &mut server, b"more").expect("still open"), b"more");
    assert_eq!(ca.revoke("node/a1").expect("revoked").len(), 2);
    reload();
    assert!(server.check().is_ok() && client.check().is_err() && node.check_own().is_err());
    let error = connect(&router, &node, Expect::Anyone).expect_err("revoked");
    assert!(error.to_string().contains("revoked"), "{error}");
    ca.revoke("router").expect("revoked");
    reload();
    assert_eq!(server.check().expect_err("revoked").kind(), PermissionDenied);
    assert!(ca.renew(Duration::from_secs(600)).expect("nothing to do").is_empty());
    assert!(ca.revoke("node/a9").is_err() && ca.revoke("nonsense").is_err());
}

#[test]
fn adjacent_modes_work_together_and_plaintext_ends_when_it_is_no_longer_accepted() {
    let (_dir, ca) = authority();
    ca.set_mode(Mode::Accept).expect("set");
    let (first, last) = (issue(&ca, "node/a1"), issue(&ca, "node/a2"));
    let (mut client, mut server) = connect(&last, &first, Expect::Anyone).expect("plaintext");
    assert!(client.is_plain() && server.is_plain());
    for mode in [Mode::Connect, Mode::Require] {
        ca.set_mode(mode).expect("set");
        first.reload().expect("read");
        assert!(connect(&first, &last, Expect::Anyone).expect("forth").1.identity().is_some());
        connect(&last, &first, Expect::Anyone).expect("back");
        assert_eq!(server.check().is_ok(), mode == Mode::Connect);
        last.reload().expect("read");
    }
    // Not at once: connections take turns.
    let begun = std::time::Instant::now();
    while client.check().is_ok() {
        assert!(begun.elapsed() < Duration::from_secs(60), "it goes on in plaintext");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(begun.elapsed() >= Duration::from_secs(1));
}

#[test]
fn files_that_cannot_be_used_leave_the_previous_credentials_in_place() {
    let ((_dir, ca), (_other, foreign)) = (authority(), authority());
    let (node, router, stranger) =
        (issue(&ca, "node/a1"), issue(&ca, "router"), issue(&foreign, "router"));
    let of = |other: &Credentials, name| std::fs::read(other.directory().join(name)).expect("read");
    for (name, content, says) in [
        ("tls.crt", b"nonsense".to_vec(), "PEM"),
        ("tls.key", of(&router, "tls.key"), "matches the certificate"),
        ("ca.crt", of(&stranger, "ca.crt"), "not valid under ca.crt"),
        ("revoked", b"node/a1".to_vec(), "line 1"),
        ("crl.pem", b"nonsense".to_vec(), "revocation list"),
        ("mode", Vec::new(), "accept, connect or require"),
    ] {
        let path = node.directory().join(name);
        let before = std::fs::read(&path);
        std::fs::write(&path, content).expect("written");
        let error = node.reload().expect_err(name).to_string();
        assert!(error.contains(says), "{name}: {error}");
        connect(&router, &node, Expect::Anyone).expect("as before");
        before
            .map_or_else(|_| std::fs::remove_file(&path), |it| std::fs::write(&path, it))
            .expect("undone");
    }
    // Halfway through a renewal, the key file has two keys.
    let keys = [of(&router, "tls.key"), of(&node, "tls.key")].concat();
    std::fs::write(node.directory().join("tls.key"), keys).expect("written");
    assert!(node.reload().expect("the second key fits"));
    std::fs::write(node.directory().join("tls.crt"), of(&router, "tls.crt")).expect("written");
    assert!(node.reload().expect_err("another identity").to_string().contains("names router"));
}

#[test]
fn a_rotation_takes_its_steps_in_order_and_each_can_be_repeated() {
    let (_dir, ca) = authority();
    let (old, year) = (issue(&ca, "node/a1"), request("admin").valid_for);
    assert!(ca.switch_ca(year).is_err());
    (0..2).for_each(|_| ca.prepare_rotation(None).expect("prepared"));
    old.reload().expect("read");
    assert_eq!(old.snapshot().trusted().len(), 2);
    assert!(ca.finish_rotation().is_err());
    ca.switch_ca(year).expect("switched");
    let new = Credentials::load(old.directory()).expect("loaded");
    let (_, mut server) = connect(&old, &new, Expect::Anyone).expect("both CAs count");
    (0..2).for_each(|_| ca.finish_rotation().expect("finished"));
    new.reload().expect("read");
    assert!(server.check().is_err() && connect(&old, &new, Expect::Anyone).is_err());
}

#[test]
fn an_operators_own_ca_works_with_or_without_its_key_and_with_its_revocation_list() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: String| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        std::fs::write(&path, text).map(|()| path).expect("written")
    };
    let params = |name: &str, is_ca| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
        (params, KeyPair::generate().expect("a key"))
    };
    let ((root, root_key), (middle, middle_key)) = (params("root", true), params("middle", true));
    let root_pem = root.self_signed(&root_key).expect("signed").pem();
    let middle_pem =
        middle.signed_by(&middle_key, &Issuer::new(root, root_key)).expect("signed").pem();
    let own = (
        write("own.crt", format!("{middle_pem}{root_pem}")),
        write("own.key", middle_key.serialize_pem()),
    );
    let ca =
        Authority::create(&dir.path().join("tls"), Some((&own.0, &own.1))).expect("taken over");
    let node = issue(&ca, "node/a1");
    assert_eq!(node.snapshot().trusted().len(), 1, "the root's other certificates are not trusted");

    let (middle, (mut leaf, key)) = (Issuer::new(middle, middle_key), params("by hand", false));
    leaf.serial_number = Some(0x0abc.into());
    write("hand/tls.key", key.serialize_pem());
    write("hand/ca.crt", format!("{root_pem}{middle_pem}"));
    let load = |leaf: &CertificateParams| {
        let chain = leaf.signed_by(&key, &middle).expect("signed").pem() + &middle_pem;
        Credentials::load(write("hand/tls.crt", chain).parent().expect("its directory"))
    };
    assert!(load(&leaf).expect_err("no identity").to_string().contains("sixfold://"));
    leaf.subject_alt_names.push(SanType::URI("sixfold://operator/ann".try_into().expect("ASCII")));
    let by_hand = load(&leaf).expect("loaded");
    let (_, mut server) = connect(&by_hand, &node, Expect::Anyone).expect("open");
    let (this_update, next_update) = (date_time_ymd(2020, 1, 1), date_time_ymd(2020, 2, 1));
    let entry = RevokedCertParams {
        serial_number: 0x0abc.into(),
        revocation_time: this_update,
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update,
        next_update,
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![entry],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    write("tls/node-a1/crl.pem", list.signed_by(&middle).and_then(|it| it.pem()).expect("signed"));
    node.reload().expect("read");
    assert!(server.check().expect_err("listed").to_string().contains("revoked"));
}

#[test]
fn identities_have_one_spelling() {
    for text in ["admin", "operator/ann.b", "node/a1", "instance/main/db1", "etcd/host1"] {
        assert_eq!(text.parse::<Identity>().expect(text).to_string(), text);
    }
    for text in ["", "root", "node", "node/", "node/A1", "node/a/b", "instance/main", "admin/a b"] {
        assert!(text.parse::<Identity>().is_err(), "{text}");
    }
    let instance = request("instance/main/db1").identity;
    assert!(instance.is_instance_of("main") && instance.is_instance_of("main.restoring"));
    assert!(!instance.is_instance_of("main-2") && !request("admin").identity.is_instance_of(""));
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(9), failure_persistence: None, ..Config::default() })]

    #[test]
    fn no_two_identities_share_a_directory(texts in prop::collection::vec("(instance|router)(/[a-]{1,3}){1,2}", 60)) {
        let all: std::collections::BTreeSet<Identity> = texts.iter().filter_map(|text| text.parse().ok()).collect();
        let by_name = std::collections::BTreeMap::from_iter(all.iter().map(|one| (one.unique_directory(), one)));
        prop_assert_eq!(by_name.len(), all.len());
        // An instance's earlier name is no other's present one either.
        for one in all.iter().filter(|one| one.role() == tls::Role::Instance) {
            prop_assert!(by_name.get(&one.directory()).is_none_or(|owner| *owner == one));
        }
    }

    #[test]
    fn parsers_take_any_input(text in "(node|instance|admin|[0-9a-f:#\n]*)(/\\PC{0,4}){0,3}", bytes: Vec<u8>) {
        if let Ok(identity) = text.parse::<Identity>() {
            prop_assert_eq!(identity.to_string(), text.clone());
            prop_assert!(!identity.directory().contains('/'));
        }
        prop_assert!(!Revoked::parse(text.as_bytes()).is_ok_and(|it| it.count() > text.lines().count()));
        prop_assert!(Certificate::parse(&bytes).is_err() && Revoked::default().add_lists(&bytes).is_err());
    }
}
