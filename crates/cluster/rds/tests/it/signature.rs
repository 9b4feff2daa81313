//! Checking signatures, against a request that botocore has signed.

use proptest::prelude::*;
use rds::Time;
use rds::protocol::signature::{Claim, Request};

const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=KEY/20260301/us-east-1/rds/aws4_request, \
    SignedHeaders=content-type;host;x-amz-date, \
    Signature=3f88596fd47471b86a9c40959f532762d1619494014a763d3553edb18c6074b2";
const SIGNED_AT: &str = "2026-03-01T14:02:30Z";

/// Checks the request with `from` replaced by `to` in every part; returns the error's code.
fn check(from: &str, to: &str, now: &str) -> Result<(), &'static str> {
    let edit = |text: &str| text.replace(from, to);
    let headers = [
        ("host", "127.0.0.1:7380"),
        ("content-type", "application/x-www-form-urlencoded;  charset=utf-8"),
        ("x-amz-date", "20260301T140230Z"),
        ("authorization", AUTHORIZATION),
    ];
    let request = Request {
        method: &edit("POST"),
        query: &edit("b=x%20y&a=%2F"),
        headers: &headers.map(|(name, value)| (edit(name), edit(value))),
        body: &edit("Action=DescribeDBClusters&Version=2014-10-31").into_bytes(),
    };
    let claim = Claim::read(&request, "us-east-1", Time::parse(now).expect("a time"));
    claim.and_then(|claim| claim.verify(&edit("secret"))).map_err(|error| error.code)
}

#[test]
fn a_signature_holds_for_fifteen_minutes_either_way() {
    for (now, is_valid) in
        [("13:47:29", false), ("13:47:30", true), ("14:17:30", true), ("14:17:31", false)]
    {
        assert_eq!(check("", "", &format!("2026-03-01T{now}Z")).is_ok(), is_valid, "{now}");
    }
}

#[test]
fn every_signed_part_counts() {
    for (from, to, code) in [
        ("secret", "other", "SignatureDoesNotMatch"),
        ("POST", "GET", "SignatureDoesNotMatch"),
        ("Describe", "Delete", "SignatureDoesNotMatch"),
        ("x%20y", "z", "SignatureDoesNotMatch"),
        ("7380", "7381", "SignatureDoesNotMatch"),
        ("140230Z", "140231Z", "SignatureDoesNotMatch"),
        ("us-east-1", "eu-west-1", "SignatureDoesNotMatch"),
        ("/rds/", "/s3/", "SignatureDoesNotMatch"),
        (";host;", ";", "IncompleteSignature"),
        (";host;", ";host;host;", "IncompleteSignature"),
        ("Signature=", "Signature=x", "IncompleteSignature"),
        ("SHA256", "SHA1", "IncompleteSignature"),
        ("authorization", "other", "MissingAuthenticationToken"),
    ] {
        assert_eq!(check(from, to, SIGNED_AT), Err(code), "{from}");
    }
}

proptest! {
    #![proptest_config(crate::params::seeded())]

    #[test]
    fn no_header_panics(at in 0..AUTHORIZATION.len() - 2, to in "[a1/,;= é]{0,4}") {
        let outcome = check(&AUTHORIZATION[at..at + 2], &to, SIGNED_AT);
        prop_assert!(outcome != Err("InternalFailure"));
    }
}
