//! Password verifiers.

use agent::{master_user, password_verifier};
use registry::EngineVersion;

#[test]
fn each_engine_gets_the_form_that_it_stores() {
    let mysql = password_verifier(&EngineVersion::new("mysql", "10.11"), "password");
    assert_eq!(mysql, "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19");
    let [one, other] = [(); 2].map(|()| password_verifier(&EngineVersion::default(), "password"));
    assert!(one.starts_with("SCRAM-SHA-256$4096:") && one != other, "{one}");
}

#[test]
fn a_name_that_the_engine_reserves_is_refused() {
    let is_accepted = |name| master_user(&EngineVersion::default(), name, "password").is_ok();
    assert_eq!(
        ["postgres", "Public", "public", "pg_boss"].map(is_accepted),
        [true, true, false, false]
    );
}
