//! Passing a descriptor over a Unix socket, and waiting for one to become readable.

use crate::sys::{self, check};

/// A control message with room for exactly one descriptor; the kernel closes any further ones.
#[repr(C)]
struct Control {
    header: libc::cmsghdr,
    fd: i32,
}

const CONTROL_BYTES: usize = std::mem::offset_of!(Control, fd) + size_of::<i32>();

/// Sends a copy of `fd` with one byte.
///
/// # Errors
/// The errno.
pub fn send(socket: i32, fd: i32) -> Result<(), i32> {
    transfer(libc::SYS_sendmsg, socket, fd, libc::MSG_NOSIGNAL).map(drop)
}

/// Receives a descriptor that was sent with one byte. It is closed on exec.
///
/// # Errors
/// The errno; EPIPE when no descriptor came.
pub fn receive(socket: i32) -> Result<i32, i32> {
    transfer(libc::SYS_recvmsg, socket, -1, libc::MSG_CMSG_CLOEXEC)
}

/// `sendmsg` or `recvmsg`; returns the descriptor that the control message holds afterwards.
fn transfer(call: libc::c_long, socket: i32, fd: i32, flags: i32) -> Result<i32, i32> {
    let mut byte = 0_u8;
    let mut data = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
    let header = libc::cmsghdr {
        cmsg_len: CONTROL_BYTES,
        cmsg_level: libc::SOL_SOCKET,
        cmsg_type: libc::SCM_RIGHTS,
    };
    let mut control = Control { header, fd };
    // SAFETY: zeros are a valid message without buffers.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut data, 1);
    (message.msg_control, message.msg_controllen) = ((&raw mut control).cast(), CONTROL_BYTES);
    // SAFETY: the message and its buffers outlive the call.
    sys::restarting(|| unsafe { libc::syscall(call, socket, &raw mut message, flags) })?;
    let has_one = message.msg_controllen >= CONTROL_BYTES
        && control.header.cmsg_type == libc::SCM_RIGHTS
        && control.fd >= 0;
    if has_one { Ok(control.fd) } else { Err(libc::EPIPE) }
}

/// Whether there is something to read, or the other side has closed, within this time.
#[must_use]
pub fn is_readable(fd: i32, milliseconds: u32) -> bool {
    let mut wanted = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    let mut within = libc::timespec {
        tv_sec: (milliseconds / 1000).into(),
        tv_nsec: i64::from(milliseconds % 1000) * 1_000_000,
    };
    // SAFETY: both structures are valid for writing; no signal mask is given.
    let ready = check(unsafe {
        libc::syscall(libc::SYS_ppoll, &raw mut wanted, 1usize, &raw mut within, 0usize, 0usize)
    });
    ready == Ok(1)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_descriptor_arrives_and_a_plain_byte_is_none() {
        let (mut near, far) = UnixStream::pair().expect("a pair");
        let (passed, mut other) = UnixStream::pair().expect("a pair");
        assert!(!is_readable(far.as_raw_fd(), 0));
        send(near.as_raw_fd(), passed.as_raw_fd()).expect("sent");
        drop(passed);
        assert!(is_readable(far.as_raw_fd(), 0));
        let fd = receive(far.as_raw_fd()).expect("received");
        assert_eq!(sys::write(fd, b"x"), Ok(1));
        sys::close(fd);
        other.read_exact(&mut [0]).expect("the byte");
        near.write_all(b"!").expect("written");
        assert_eq!(receive(far.as_raw_fd()), Err(libc::EPIPE));
        drop(near);
        assert_eq!(receive(far.as_raw_fd()), Err(libc::EPIPE));
    }
}
