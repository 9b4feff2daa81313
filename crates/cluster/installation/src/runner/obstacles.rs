//! Finds what keeps an instance from starting by trying the host, not by reading its log (`agent` H280).

use std::fs::OpenOptions;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use admin::engines;
use registry::EngineVersion;
use registry::start_failures::Cause;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use system::processes::{INSTANCE_PROGRAMS, working_in};

/// A daemon starts no server with less.
const FREE_BYTES_MIN: u64 = 40 << 20;

/// What an instance takes of its host.
pub(super) struct Site<'a> {
    pub engine: &'a EngineVersion,
    pub dir: &'a Path,
    pub log: &'a Path,
    pub address: SocketAddr,
    /// Port 0 stands for any.
    pub internal: [SocketAddr; 2],
}

impl Site<'_> {
    /// Causes that concern the whole host come first, since other ports would not help.
    pub fn obstacle(&self) -> Option<(Cause, String)> {
        // Its own server may have outlived the daemon, and holds the port then.
        if !working_in(self.dir, INSTANCE_PROGRAMS).is_empty() {
            return None;
        }
        if !engines::of(self.engine).installed().contains(self.engine) {
            return Some((
                Cause::Server,
                format!("{} is not installed, or does not run", self.engine),
            ));
        }
        for (path, outcome) in [(self.dir, try_directory(self.dir)), (self.log, try_log(self.log))]
        {
            if let Err(error) = outcome {
                return Some((
                    Cause::Directory,
                    format!("cannot write to {}: {error}", path.display()),
                ));
            }
        }
        let internal = self.internal.map(|address| (address, Cause::InternalPort));
        [(self.address, Cause::Port)].into_iter().chain(internal).find_map(try_listening)
    }
}

/// With a file that has no name, since the directory belongs to the cluster's user.
fn try_directory(dir: &Path) -> io::Result<()> {
    durable::create_dir_all(dir)?;
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => {
            rustix::io::write(&file, &[1; 4096])?;
            rustix::fs::fdatasync(&file)?;
        }
        Err(Errno::OPNOTSUPP | Errno::ISDIR) => {}
        Err(error) => return Err(error.into()),
    }
    let disk = rustix::fs::statvfs(dir)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        return Err(Errno::NOSPC.into());
    }
    Ok(())
}

fn try_log(log: &Path) -> io::Result<()> {
    // volatile: a log
    OpenOptions::new().create(true).append(true).open(log).map(drop)
}

fn try_listening((address, if_taken): (SocketAddr, Cause)) -> Option<(Cause, String)> {
    let error = TcpListener::bind(address).err()?;
    match error.kind() {
        ErrorKind::AddrInUse => Some((if_taken, format!("another process listens on {address}"))),
        ErrorKind::AddrNotAvailable => {
            Some((Cause::Address, format!("the host does not have the address {}", address.ip())))
        }
        _ => None,
    }
}
