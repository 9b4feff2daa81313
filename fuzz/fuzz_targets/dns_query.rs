//! Any bytes as a DNS query: no response, or one that fits a datagram, has the query's id and gets no response itself.
//! And any text as a domain: a short error, or a domain that prints back and that a zone accepts.
//!
//! Both are included as files, because their crates would bring TLS into this build.

#![no_main]
#![expect(dead_code, reason = "only a part of each included file is used")]

#[path = "../../crates/cluster/registry/src/domain.rs"]
mod names;
#[path = "../../crates/cluster/dns/src/zone.rs"]
mod zone;

use std::net::IpAddr;

use libfuzzer_sys::fuzz_target;
use names::Domain;
use zone::{Names, Transport, Zone};

fuzz_target!(|input: &[u8]| {
    let address = IpAddr::from([10, 0, 0, 1]);
    let zone = Zone::new("a", &[("n.a".to_owned(), address)]).expect("valid");
    let zone = zone.with(Names::from([("c.b.a".to_owned(), vec![address; 100])]));
    if let Some(response) = zone.respond(input, Transport::Udp, input.len()) {
        assert!(response.bytes.len() <= 1232 && response.bytes[..2] == input[..2]);
        assert!(zone.respond(&response.bytes, Transport::Udp, 0).is_none());
    }
    match String::from_utf8_lossy(input).parse::<Domain>() {
        Ok(domain) => {
            assert!(Zone::new(&domain.to_string(), &[(domain.name_server(1), address)]).is_ok());
            assert_eq!(domain.to_string().parse(), Ok(domain));
        }
        Err(error) => assert!(error.len() < 2000),
    }
});
