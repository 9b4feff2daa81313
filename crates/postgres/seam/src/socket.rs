//! The sockets of an instance. Sending and receiving are [`ipc::socket`]'s.

pub use ipc::socket::{accept, await_message, connect_abstract, connect_to, peek, receive, send};

use crate::{Instance, PathText, Reply};

/// Connects to the driver. The descriptor is out of the way of the program's own.
///
/// # Errors
/// The errno; ECONNREFUSED or ENOENT when there is no driver.
pub fn connect(instance: &Instance) -> Result<i32, i32> {
    ipc::socket::connect_high(&instance.socket())
}

/// Waits for the driver's reply.
///
/// # Errors
/// The errno.
pub fn await_reply(fd: i32) -> Result<Reply, i32> {
    let mut bytes = [0; Reply::SIZE];
    await_message(fd, &mut bytes)?;
    Reply::decode(&bytes).ok_or(libc::EPROTO)
}

/// Makes the driver's socket and listens on it. An earlier driver's is replaced.
///
/// # Errors
/// The errno.
pub fn listen(instance: &Instance) -> Result<i32, i32> {
    listen_at(instance, &instance.socket())
}

/// The same for another of the instance's sockets.
///
/// # Errors
/// The errno.
pub fn listen_at(instance: &Instance, path: &PathText) -> Result<i32, i32> {
    ipc::socket::listen(path, |file| instance.adopt(file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys;

    #[test]
    fn the_socket_is_reached_however_deep_the_instance_lies() {
        for depth in [1, 20] {
            let root =
                std::env::temp_dir().join(format!("seam-door-{depth}-{}", std::process::id()));
            let deep = (0..depth).fold(root.clone(), |path, _| path.join("directory"));
            std::fs::create_dir_all(deep.join("shm")).expect("scratch");
            let instance =
                Instance::new(deep.to_str().expect("utf-8").as_bytes(), None).expect("fits");
            assert!(connect(&instance).is_err());
            let listener = listen(&instance).expect("bound");
            let client = connect(&instance).expect("connected");
            send(client, b"!", false).expect("sent");
            sys::close(client);
            sys::close(listener);
            std::fs::remove_dir_all(&root).expect("scratch");
        }
    }
}
