//! Two hosts in network namespaces, joined by one link whose speed can be set. The namespaces have no names, and end
//! with their last process.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::system::run;

/// The addresses at the two ends of the link.
pub const DATABASE_HOST: &str = "192.0.2.1";
pub const STORAGE_HOST: &str = "192.0.2.2";
const DEVICE: &str = "uplink";

/// The thread that creates this is on the database host until it is dropped, and so is what that thread starts.
pub struct Hosts {
    original: File,
    database: File,
    storage: File,
}

fn current_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

fn enter_new_namespace() -> Result<File> {
    // SAFETY: unshare(2) touches no memory of ours.
    if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
        return Err(io::Error::last_os_error())
            .context("cannot create a network namespace; run this benchmark as root");
    }
    Ok(current_namespace()?)
}

fn enter(namespace: &File) -> io::Result<()> {
    // SAFETY: setns(2) takes a descriptor, which is open.
    match unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn command(program: &str, words: &str) -> Result<()> {
    let done = run(Command::new(program).args(words.split(' ')));
    done.map(drop).with_context(|| format!("`{program}` of iproute2 failed"))
}

fn bring_up(address: &str) -> Result<()> {
    command("ip", &format!("address add {address}/24 dev {DEVICE}"))?;
    command("ip", &format!("link set {DEVICE} up"))?;
    command("ip", "link set lo up")
}

impl Hosts {
    pub fn create() -> Result<Hosts> {
        let original = current_namespace()?;
        let storage = enter_new_namespace()?;
        let hosts = Hosts { original, storage, database: enter_new_namespace()? };
        let peer = format!("/proc/{}/fd/{}", std::process::id(), hosts.storage.as_raw_fd());
        command("ip", &format!("link add {DEVICE} type veth peer name {DEVICE} netns {peer}"))?;
        bring_up(DATABASE_HOST)?;
        hosts.on_storage_host(|| bring_up(STORAGE_HOST))?;
        command("tc", &format!("qdisc add dev {DEVICE} root handle 1: htb default 1"))?;
        hosts.set_speed(0)?;
        Ok(hosts)
    }

    /// What `work` starts runs on the storage host.
    pub fn on_storage_host<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        enter(&self.storage)?;
        let result = work();
        enter(&self.database)?;
        result
    }

    /// Limits what the database host sends; zero is far more than it can send.
    pub fn set_speed(&self, megabits: u32) -> Result<()> {
        let limit = match megabits {
            0 => "100gbit burst 16m cburst 16m".to_owned(),
            _ => format!("{megabits}mbit burst 32k cburst 32k"),
        };
        let class = format!("class replace dev {DEVICE} parent 1: classid 1:1");
        command("tc", &format!("{class} htb quantum 60000 rate {limit}"))
    }

    /// Bytes that the database host has sent over the link, with the headers of every packet.
    pub fn sent_bytes(&self) -> Result<u64> {
        let text = run(Command::new("tc").args(["-s", "qdisc", "show", "dev", DEVICE]))?;
        let count = text.split_whitespace().skip_while(|word| *word != "Sent").nth(1);
        Ok(count.with_context(|| format!("tc printed no count: {text}"))?.parse()?)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if let Err(error) = enter(&self.original) {
            eprintln!("leaving the network namespace: {error}");
        }
    }
}
