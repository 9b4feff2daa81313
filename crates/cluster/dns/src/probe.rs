//! Asks a name server whether it serves a domain, so that setup reports only what it has seen.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use domain::base::iana::Rtype;
use domain::base::{Message, MessageBuilder, Name};
use registry::Domain;

const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) fn query(name: &str, kind: Rtype) -> anyhow::Result<Vec<u8>> {
    let mut message = MessageBuilder::new_vec().question();
    message.push((Name::vec_from_str(name)?, kind))?;
    Ok(message.finish())
}

/// Checks that the server at this address is authoritative for the domain, and has its names.
///
/// # Errors
/// When it does not answer, or answers otherwise.
pub fn check_server(server: SocketAddr, domain: &Domain) -> anyhow::Result<()> {
    // Only a server that has heard from the control plane says that a name does not exist.
    let query = query(&domain.name_server(0), Rtype::A)?;
    let exchange = || {
        let socket = if server.is_ipv4() {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?
        } else {
            UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?
        };
        socket.set_read_timeout(Some(ANSWERS_WITHIN))?;
        socket.connect(server)?;
        socket.send(&query)?;
        let mut bytes = vec![0; 512];
        socket.recv(&mut bytes).map(|length| bytes[..length].to_vec())
    };
    let bytes =
        exchange().with_context(|| format!("the name server at {server} does not answer"))?;
    let is_served = Message::from_octets(bytes).is_ok_and(|response| response.header().aa());
    ensure!(is_served, "the name server at {server} does not have the names of {domain}");
    Ok(())
}
