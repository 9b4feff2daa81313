//! The client's address (rule L24). The library does no cryptography: it lends the connection to the daemon, which
//! authenticates the router and returns the address that it stated.

use std::net::SocketAddr;

use pgwire::routed::{ADDRESS_BYTES, decode_address};
use seam::{descriptor, socket, sys};

use super::{STEP_SECONDS, leave, refuse, wait_readable};
use crate::process;
use crate::worker::{Address, Port};

/// Replaces the connection's remote address, or ends the process: a claim never falls back to the router's address.
pub(super) fn serve(port: &mut Port) {
    let fd = port.socket;
    let daemon = process::instance().and_then(|at| socket::connect_to(&at.claims_socket()).ok());
    let Some(daemon) = daemon.filter(|daemon| descriptor::send(*daemon, fd).is_ok()) else {
        refuse(fd)
    };
    let mut address = [0; ADDRESS_BYTES];
    if !wait_readable(daemon, STEP_SECONDS) || socket::receive(daemon, &mut address).is_err() {
        leave(fd);
    }
    sys::close(daemon);
    match decode_address(address) {
        SocketAddr::V4(client) => {
            let address = libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: client.port().to_be(),
                sin_addr: libc::in_addr { s_addr: client.ip().to_bits().to_be() },
                sin_zero: [0; 8],
            };
            store(&mut port.remote, address);
        }
        SocketAddr::V6(client) => {
            let address = libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: client.port().to_be(),
                sin6_flowinfo: 0,
                sin6_addr: libc::in6_addr { s6_addr: client.ip().octets() },
                sin6_scope_id: 0,
            };
            store(&mut port.remote, address);
        }
    }
}

fn store<T>(into: &mut Address, address: T) {
    const { assert!(size_of::<T>() <= size_of::<libc::sockaddr_storage>()) };
    // SAFETY: the storage is large enough, and aligned, for every kind of socket address.
    unsafe { (&raw mut into.address).cast::<T>().write(address) };
    into.length = size_of::<T>() as libc::socklen_t;
}
