//! Any bytes as a request to the RDS API (an Authorization header, a date and a form, one per line): no panic, no
//! valid signature, and no markup in the response.
//!
//! The protocol is included as files, because its crate would bring an HTTP server into this build.

#![no_main]
#![expect(dead_code, reason = "the actions, which use the rest, are not included")]

#[path = "../../crates/cluster/rds/src/protocol/mod.rs"]
mod protocol;
#[path = "../../crates/storage/backup/src/time.rs"]
mod time;

use libfuzzer_sys::fuzz_target;
use protocol::params::{Params, pairs};
use protocol::signature::{Claim, Request};
use protocol::{error::Error, xml};
use time::Time;

fuzz_target!(|input: &[u8]| {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let mut next = || lines.next().unwrap_or_default();
    let headers = ["authorization", "x-amz-date"]
        .map(|name| (name.to_owned(), String::from_utf8_lossy(next()).into_owned()));
    let body = next();
    let query = &String::from_utf8_lossy(body);
    let request = Request { method: "POST", query, headers: &headers, body };
    let now: Time = "2026-03-01T14:02:30Z".parse().expect("a time");
    if let Ok(claim) = Claim::read(&request, "us-east-1", now) {
        assert!(claim.verify("another secret").is_err());
    }
    if let Ok(params) = pairs(body).and_then(Params::new) {
        for (name, _) in params.fields() {
            drop((params.texts(name), params.time(name), params.number(name, 0..=9)));
        }
    }
    let elements = |message: &str| xml::error(&Error::value(message), "id").matches('<').count();
    assert_eq!(elements(query), elements(""));
});
