//! A TCP relay that delays each direction by half a round trip, as `--az-latency` does for Sixfold's links.
//! Reading goes on while bytes wait, so the delay does not limit throughput.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 256 << 10;

/// Starts a relay to a port of this machine, and returns its own. It runs until this process ends.
///
/// # Errors
/// When there is no free port.
pub fn relay(to: u16, round_trip: Duration) -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // The caller sees its connection close, as it would without a relay.
            join(near, to, round_trip / 2).ok();
        }
    });
    Ok(port)
}

fn join(near: TcpStream, to: u16, delay: Duration) -> io::Result<()> {
    let far = TcpStream::connect((Ipv4Addr::LOCALHOST, to))?;
    for (from, to) in [(near.try_clone()?, far.try_clone()?), (far, near)] {
        to.set_nodelay(true)?;
        std::thread::spawn(move || {
            forward(&from, &to, delay).ok();
            to.shutdown(Shutdown::Write).ok();
        });
    }
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    let mut waiting = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let next = waiting.front().map(|(due, _)| due.saturating_duration_since(Instant::now()));
        if next.is_none_or(|wait| !wait.is_zero() && readable(from, wait)) {
            match from.read(&mut buffer)? {
                0 => break,
                count => waiting.push_back((Instant::now() + delay, buffer[..count].to_vec())),
            }
        }
        while let Some((_, bytes)) = waiting.pop_front_if(|(due, _)| *due <= Instant::now()) {
            to.write_all(&bytes)?;
        }
    }
    std::thread::sleep(delay);
    waiting.iter().try_for_each(|(_, bytes)| to.write_all(bytes))
}

/// Waits with a finer resolution than a socket's read timeout has.
fn readable(stream: &TcpStream, within: Duration) -> bool {
    let mut wanted = libc::pollfd { fd: stream.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let within = libc::timespec {
        tv_sec: within.as_secs().cast_signed(),
        tv_nsec: within.subsec_nanos().into(),
    };
    // SAFETY: both structures outlive the call; a null mask leaves signals alone.
    unsafe { libc::ppoll(&raw mut wanted, 1, &raw const within, std::ptr::null()) > 0 }
}
