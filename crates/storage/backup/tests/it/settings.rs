//! S3's settings. Nothing here makes a request.

use backup::bucket::S3Settings;
use proptest::prelude::*;

const KEYS: &str = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=se/cr+et=\n";

fn parse(text: &str) -> S3Settings {
    S3Settings::parse(text).expect(text)
}

#[test]
fn scripts_environment_files_and_profiles_say_the_same() {
    let plain = parse(&format!("{KEYS}AWS_REGION=eu-west-1\nAWS_ENDPOINT_URL=http://127.0.0.1:9"));
    for text in [
        "# ours\nexport AWS_ACCESS_KEY_ID='id'\nexport AWS_SECRET_ACCESS_KEY=\"se/cr+et=\" # new\n\
         export AWS_DEFAULT_REGION=eu-west-1 # here\nAWS_ENDPOINT_URL=http://127.0.0.1:8\n\
         AWS_ENDPOINT_URL_S3=http://127.0.0.1:9\nAWS_SESSION_TOKEN=\nAWS_EC2_METADATA_DISABLED=true",
        "[default]\r\naws_access_key_id = id\r\naws_secret_access_key = se/cr+et=\r\n\
         region = eu-west-1\r\nendpoint_url = http://127.0.0.1:9\r\n",
    ] {
        assert_eq!(parse(text), plain, "{text}");
    }
    plain.check().expect("complete");
    assert!(!format!("{plain:?}").contains("se/cr"));
}

#[test]
fn a_wrong_line_is_named_and_not_quoted() {
    for text in [
        "#\nhunter2",
        "#\nhunter2=",
        "#\nAWS_REGION='hunter2",
        "[a]\n[hunter2]",
        "region=a\nregion=hunter2",
    ] {
        let error = S3Settings::parse(text).expect_err(text);
        assert!(
            error.starts_with("line 2 ") && !error.to_lowercase().contains("hunter2"),
            "{error}"
        );
    }
}

/// Given any of these, the library would go on to the instance metadata service.
#[test]
fn incomplete_credentials_are_refused_unless_the_instance_role_was_asked_for() {
    for text in [
        "",
        "AWS_EC2_METADATA_DISABLED=true",
        "AWS_SESSION_TOKEN=token",
        "AWS_WEB_IDENTITY_TOKEN_FILE=/token",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=/token",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:9",
    ] {
        parse(text).check().expect_err(text);
    }
    parse("AWS_EC2_METADATA_DISABLED=false").check().expect("asked for");
}

#[test]
fn half_of_one_source_is_refused_by_name_whatever_comes_after_it() {
    for (half, missing) in [
        ("AWS_WEB_IDENTITY_TOKEN_FILE=/token", "AWS_ROLE_ARN is missing"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE=/token\nAWS_ROLE_ARN=", "AWS_ROLE_ARN is missing"),
        ("AWS_ROLE_ARN=role", "AWS_WEB_IDENTITY_TOKEN_FILE is missing"),
        ("AWS_ROLE_ARN=role\nAWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/a", "TOKEN_FILE is missing"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=/token", "FULL_URI is missing"),
        ("AWS_SECRET_ACCESS_KEY=secret", "AWS_ACCESS_KEY_ID is missing"),
        ("AWS_SESSION_TOKEN=token", "needs AWS_ACCESS_KEY_ID"),
    ] {
        let settings = parse(&format!("{half}\nAWS_EC2_METADATA_DISABLED=false"));
        let error = settings.check().expect_err(half);
        assert!(error.to_string().contains(missing), "{half}: {error}");
    }
    parse(&format!("{KEYS}AWS_ROLE_ARN=unused")).check().expect("the keys come first");
    parse("AWS_PROFILE=backup").check().expect_err("~/.aws is not read");
}

#[test]
fn an_endpoint_must_be_a_url() {
    for endpoint in
        ["127.0.0.1:9000", "ftp://127.0.0.1", "http://", "http://127.0.0.1:99999", "http://a b"]
    {
        let error =
            parse(&format!("{KEYS}AWS_ENDPOINT_URL={endpoint}")).check().expect_err(endpoint);
        assert!(error.to_string().contains("AWS_ENDPOINT_URL"), "{error}");
    }
}

#[test]
fn new_credentials_replace_all_of_the_old_and_keep_the_endpoint() {
    let endpoint = "AWS_ENDPOINT_URL=http://127.0.0.1:9\n";
    let old =
        parse(&format!("{endpoint}access_key_id=old\nsecret_access_key=old\nsession_token=old"));
    assert_eq!(parse(KEYS).or(&old), parse(&format!("{endpoint}{KEYS}")));
    assert_eq!(parse("").or(&old), old);
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn any_file_is_refused_briefly_or_can_be_checked(
        text in "((export )?(region|AWS_ENDPOINT_URL|aws_token|\\PC{0,3}) ?= ?['\"]?\\PC{0,9}['\"]?( #)?\n){0,3}",
    ) {
        match S3Settings::parse(&format!("{KEYS}{text}")) {
            Ok(settings) => drop(settings.check()),
            Err(error) => prop_assert!(error.len() < 200),
        }
    }
}
