//! Unix sockets: their addresses, and sending and receiving on them without signals.
//!
//! A socket's path must fit 107 bytes. One that does not is reached through a descriptor of its
//! directory, as `/proc/self/fd/<n>/<name>`, so an instance may lie as deep as it likes.

use std::ffi::CStr;

use crate::path::PathText;
use crate::sys::{self, check};

/// Longest path that fits a socket address, without terminator.
const ADDRESS_MAX: usize = 107;

/// Connects to the socket at this path.
///
/// # Errors
/// The errno.
pub fn connect_to(path: &PathText) -> Result<i32, i32> {
    connect_socket(new_socket(0)?, path)
}

/// [`connect_to`] with a descriptor that is out of the way of the program's own ([`sys::move_high`]).
///
/// # Errors
/// The errno.
pub fn connect_high(path: &PathText) -> Result<i32, i32> {
    connect_socket(sys::move_high(new_socket(0)?)?, path)
}

/// Connects to a socket in the abstract namespace. Nothing waits on it, since any local user may be the listener.
///
/// # Errors
/// The errno.
pub fn connect_abstract(name: &[u8]) -> Result<i32, i32> {
    let mut address = unnamed();
    let path = address.sun_path.get_mut(1..=name.len()).ok_or(libc::ENAMETOOLONG)?;
    for (place, byte) in path.iter_mut().zip(name) {
        *place = libc::c_char::from_ne_bytes([*byte]);
    }
    let length = std::mem::offset_of!(libc::sockaddr_un, sun_path) + 1 + name.len();
    let fd = new_socket(libc::SOCK_NONBLOCK)?;
    // SAFETY: `address` is a valid socket address of at least `length` bytes.
    let connected =
        check(unsafe { libc::syscall(libc::SYS_connect, fd, &raw const address, length) });
    connected.map(|_| fd).inspect_err(|_| sys::close(fd))
}

fn connect_socket(fd: i32, path: &PathText) -> Result<i32, i32> {
    let connected = with_address(path, |address, length| {
        // SAFETY: `address` is a valid socket address of `length` bytes during the call.
        check(unsafe { libc::syscall(libc::SYS_connect, fd, address, length) })
    });
    match connected {
        Ok(_) => Ok(fd),
        Err(errno) => {
            sys::close(fd);
            Err(errno)
        }
    }
}

/// Listens at this path, replacing an earlier socket. `set_owner` gets the new file before anyone can connect.
///
/// # Errors
/// The errno.
pub fn listen(
    path: &PathText,
    set_owner: impl FnOnce(&CStr) -> Result<(), i32>,
) -> Result<i32, i32> {
    match sys::unlink(path.as_c_str().ok_or(libc::ENAMETOOLONG)?) {
        Ok(()) | Err(libc::ENOENT) => {}
        Err(errno) => return Err(errno),
    }
    let fd = new_socket(0)?;
    let bound = with_address(path, |address, length| {
        // SAFETY: as in `connect_socket`.
        check(unsafe { libc::syscall(libc::SYS_bind, fd, address, length) })
    });
    let adopted = bound.and_then(|_| set_owner(path.as_c_str().ok_or(libc::ENAMETOOLONG)?));
    // SAFETY: no memory is involved.
    let listening =
        adopted.and_then(|()| check(unsafe { libc::syscall(libc::SYS_listen, fd, 1024) }));
    if let Err(errno) = listening {
        sys::close(fd);
        return Err(errno);
    }
    Ok(fd)
}

/// Accepts a connection on which receiving fails with EAGAIN after `timeout`.
///
/// # Errors
/// The errno.
pub fn accept(listener: i32, timeout: &libc::timeval) -> Result<i32, i32> {
    // SAFETY: no address is asked for.
    let fd = check(unsafe {
        libc::syscall(libc::SYS_accept4, listener, 0usize, 0usize, libc::SOCK_CLOEXEC)
    })?;
    let fd = i32::try_from(fd).map_err(|_| libc::EMFILE)?;
    let (value, bytes) = (std::ptr::from_ref(timeout), size_of::<libc::timeval>());
    // SAFETY: `value` is valid for reading for so many bytes.
    let set = check(unsafe {
        libc::syscall(libc::SYS_setsockopt, fd, libc::SOL_SOCKET, libc::SO_RCVTIMEO, value, bytes)
    });
    set.map(|_| fd).inspect_err(|_| sys::close(fd))
}

/// Sends bytes without raising SIGPIPE; with `wait` false, fails with EAGAIN rather than wait.
///
/// # Errors
/// The errno; EPIPE when only a part could be sent.
pub fn send(fd: i32, bytes: &[u8], wait: bool) -> Result<(), i32> {
    let flags = libc::MSG_NOSIGNAL | if wait { 0 } else { libc::MSG_DONTWAIT };
    let mut rest = bytes;
    loop {
        // SAFETY: `rest` is valid for reading for its length.
        let sent = check(unsafe {
            libc::syscall(libc::SYS_sendto, fd, rest.as_ptr(), rest.len(), flags, 0usize, 0usize)
        });
        match sent {
            Err(libc::EINTR) => {}
            Err(errno) => return Err(if rest.len() == bytes.len() { errno } else { libc::EPIPE }),
            Ok(count) => {
                rest = rest.get(usize::try_from(count).unwrap_or(0)..).unwrap_or(&[]);
                if rest.is_empty() {
                    return Ok(());
                }
            }
        }
    }
}

/// Receives exactly so many bytes.
///
/// # Errors
/// The errno; EPIPE when the other side ended the connection.
pub fn receive(fd: i32, into: &mut [u8]) -> Result<(), i32> {
    let mut have = 0;
    while let Some(place) = into.get_mut(have..).filter(|place| !place.is_empty()) {
        match sys::read(fd, place)? {
            0 => return Err(libc::EPIPE),
            count => have += count,
        }
    }
    Ok(())
}

/// Copies the bytes that have arrived, and leaves them to be received.
///
/// # Errors
/// The errno; EAGAIN when there are none.
pub fn peek(fd: i32, into: &mut [u8]) -> Result<usize, i32> {
    let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
    // SAFETY: `into` is valid for writing for its length.
    let count = check(unsafe {
        libc::syscall(libc::SYS_recvfrom, fd, into.as_mut_ptr(), into.len(), flags, 0usize, 0usize)
    })?;
    Ok(usize::try_from(count).unwrap_or(0))
}

fn unnamed() -> libc::sockaddr_un {
    // SAFETY: zeros are a valid socket address without a name.
    let mut address: libc::sockaddr_un = unsafe { std::mem::zeroed() };
    address.sun_family = libc::AF_UNIX.unsigned_abs().try_into().unwrap_or(1);
    address
}

/// [`receive`] for a message that will take a while.
///
/// A process that sleeps in `read` on a Unix socket is also woken when its peer consumes what it has sent, and goes
/// back to sleep. `ppoll` wakes it only for the message.
///
/// # Errors
/// As [`receive`].
pub fn await_message(fd: i32, into: &mut [u8]) -> Result<(), i32> {
    let mut wanted = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    // SAFETY: one valid entry; no timeout and no signal mask. After a failure, `receive` does the waiting.
    let _ready =
        unsafe { libc::syscall(libc::SYS_ppoll, &raw mut wanted, 1usize, 0usize, 0usize, 0usize) };
    receive(fd, into)
}

fn new_socket(flags: i32) -> Result<i32, i32> {
    let kind = libc::SOCK_STREAM | libc::SOCK_CLOEXEC | flags;
    // SAFETY: no memory is involved.
    let fd = check(unsafe { libc::syscall(libc::SYS_socket, libc::AF_UNIX, kind, 0) })?;
    i32::try_from(fd).map_err(|_| libc::EMFILE)
}

fn with_address<T>(
    path: &PathText,
    call: impl FnOnce(*const libc::sockaddr_un, usize) -> Result<T, i32>,
) -> Result<T, i32> {
    let mut short = *path;
    let mut directory = None;
    if path.as_bytes().len() > ADDRESS_MAX {
        let slash =
            path.as_bytes().iter().rposition(|byte| *byte == b'/').ok_or(libc::ENAMETOOLONG)?;
        let (parent, name) = path.as_bytes().split_at(slash);
        let mut parent_path = PathText::new();
        parent_path.push(parent);
        let parent = parent_path.as_c_str().ok_or(libc::ENAMETOOLONG)?;
        let fd = sys::open(parent, libc::O_PATH | libc::O_DIRECTORY, 0)?;
        directory = Some(fd);
        short = PathText::new();
        short.push(b"/proc/self/fd/").push_number(u64::from(fd.unsigned_abs())).push(name);
    }
    let mut address = unnamed();
    for (place, byte) in address.sun_path.iter_mut().zip(short.as_bytes()) {
        *place = libc::c_char::from_ne_bytes([*byte]);
    }
    let result = call(&raw const address, size_of::<libc::sockaddr_un>());
    if let Some(fd) = directory {
        sys::close(fd);
    }
    result
}
