//! The network between a cluster's processes, which can be cut, or change what it carries: every storage node and the control plane is
//! reached through a relay, and a relay knows by the system's tables which process calls. What a cut node
//! sends and is sent is thrown away without a word, in both directions, by whichever side it connected;
//! connections that lost something so are closed when it is joined again. Of what it changes it flips one bit.
//! A set of processes can also lose what crosses its boundary in one direction, or only the large pieces of that.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::FromRawFd as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use anyhow::{Context as _, Result};
use serde_json::Value;

/// Whoever can be called.
const CALLED: [&str; 10] = ["control", "a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"];
const BUFFER_BYTES: usize = 64 << 10;

/// A longer piece is large.
const SMALL_BYTES_MAX: usize = 1400;

/// What a half-alive host loses. The connection then stalls, in both directions if TCP's acknowledgements are lost too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Everything that it sends to others.
    Outgoing,
    /// Everything that others send to it.
    Incoming,
    /// The same, behind a proxy that goes on acknowledging and forwarding what it sends.
    IncomingBehindProxy,
    /// The large pieces that it sends to others.
    LargeOutgoing,
}

type Cut = (String, Option<&'static str>);

/// See the module's description. It relays as long as this process lives.
#[derive(Debug, Default)]
pub struct Network {
    /// The relays: who is reached, and where.
    relays: Vec<(&'static str, String)>,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The cluster's directory, once there is one.
    cluster: OnceLock<PathBuf>,
    /// Who is cut off, and from whom of those that it calls; none: from everybody.
    cut: Mutex<BTreeSet<Cut>>,
    /// The processes of a half-alive host, and what it loses.
    loss: Mutex<Option<(Vec<String>, Loss)>>,
    /// How many of the next pieces to and from whom are to be changed.
    spoil: Mutex<BTreeMap<String, u32>>,
    calls: Mutex<Vec<Weak<Call>>>,
    /// What is looked for in the traffic.
    marker: OnceLock<&'static [u8]>,
    seen: Mutex<Seen>,
}

/// What has crossed the network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// Connections that began with a TLS handshake.
    pub tls: usize,
    /// Connections that began otherwise.
    pub plaintext: usize,
    /// Whether the bytes given to [`Network::look_for`] have, in either direction.
    pub marker: bool,
}

/// One connection through a relay.
#[derive(Debug)]
struct Call {
    /// Found out when it matters: a process calls before anybody has noted which it is.
    from: OnceLock<String>,
    to: &'static str,
    /// The two ends; the further one only if it was connected.
    ends: Vec<TcpStream>,
    /// Something was thrown away: what comes later would not be understood.
    torn: AtomicBool,
    /// Something was changed on the way.
    spoilt: AtomicBool,
    /// Something from this end was lost by a half-alive host.
    stuck: [AtomicBool; 2],
}

impl Network {
    /// A relay for everybody who can be called.
    ///
    /// # Errors
    /// When there is no free port.
    pub fn new() -> Result<Arc<Network>> {
        let mut network = Network::default();
        for name in CALLED {
            let listener = TcpListener::bind("127.0.0.1:0").context("a port for a relay")?;
            network.relays.push((name, listener.local_addr()?.to_string()));
            let state = Arc::clone(&network.state);
            std::thread::spawn(move || {
                for caller in listener.incoming().flatten() {
                    if let Err(error) = state.relay(caller, name) {
                        eprintln!("a call to {name} is not relayed: {error:#}");
                    }
                }
            });
        }
        Ok(Arc::new(network))
    }

    /// What `dev up` must be told.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = String> {
        let through = |(name, address): &(&str, String)| format!("--through={name}={address}");
        self.relays.iter().map(through)
    }

    pub(crate) fn set_cluster(&self, dir: PathBuf) {
        self.state.cluster.get_or_init(|| dir);
    }

    /// The address of the relay to a process.
    ///
    /// # Errors
    /// When it has none.
    pub fn address(&self, name: &str) -> Result<&str> {
        let relay = self.relays.iter().find(|(to, _)| *to == name);
        relay.map(|(_, address)| address.as_str()).context("no such relay")
    }

    /// Searches all traffic for these bytes from now on.
    pub fn look_for(&self, marker: &'static [u8]) {
        self.state.marker.get_or_init(|| marker);
    }

    /// What has crossed it so far.
    #[must_use]
    pub fn seen(&self) -> Seen {
        *self.state.seen()
    }

    /// Cuts a node off from everybody.
    pub fn cut(&self, name: &str) {
        self.state.cut().insert((name.to_owned(), None));
    }

    /// Cuts an instance off from these only.
    pub fn cut_from(&self, name: &str, called: &[&'static str]) {
        self.state.cut().extend(called.iter().map(|to| (name.to_owned(), Some(*to))));
    }

    /// Joins it again.
    pub fn join(&self, name: &str) {
        self.state.cut().retain(|(who, _)| who != name);
        for call in self.state.calls().iter().filter_map(Weak::upgrade) {
            if call.torn.load(Ordering::SeqCst) {
                call.close();
            }
        }
    }

    /// Makes these processes one host with this loss, until [`Network::end_loss`].
    pub fn begin_loss(&self, host: &[&str], loss: Loss) {
        *self.state.loss() = Some((host.iter().map(ToString::to_string).collect(), loss));
    }

    /// Ends the loss, and closes the connections that it has affected.
    pub fn end_loss(&self) {
        *self.state.loss() = None;
        for call in self.state.calls().iter().filter_map(Weak::upgrade) {
            if call.stuck.iter().any(|stuck| stuck.load(Ordering::SeqCst)) {
                call.close();
            }
        }
    }

    /// Flips a bit in so many of the next pieces that go over connections to a node, in both directions.
    pub fn spoil(&self, name: &str, pieces: u32) {
        self.state.spoil().insert(name.to_owned(), pieces);
    }

    /// Whether all that was to be spoilt is, and nobody uses a connection on which something was.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let spoilt = |call: Arc<Call>| call.spoilt.load(Ordering::SeqCst);
        let left = self.state.spoil().values().sum::<u32>();
        left == 0 && !self.state.calls().iter().filter_map(Weak::upgrade).any(spoilt)
    }
}

impl State {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a piece of one direction's bytes. `tail` keeps the end of the last, for a marker that spans both.
    fn inspect(&self, piece: &[u8], is_first: bool, tail: &mut Vec<u8>) {
        match piece.first().filter(|_| is_first) {
            Some(byte) if tls::is_tls(*byte) => self.seen().tls += 1,
            Some(_) => self.seen().plaintext += 1,
            None => {}
        }
        let Some(marker) = self.marker.get() else { return };
        tail.extend_from_slice(piece);
        if tail.windows(marker.len()).any(|window| window == *marker) {
            self.seen().marker = true;
        }
        tail.drain(..tail.len().saturating_sub(marker.len()));
    }

    fn calls(&self) -> MutexGuard<'_, Vec<Weak<Call>>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spoil(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        self.spoil.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cut(&self) -> MutexGuard<'_, BTreeSet<Cut>> {
        self.cut.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn loss(&self) -> MutexGuard<'_, Option<(Vec<String>, Loss)>> {
        self.loss.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a half-alive host loses a piece of this length from the end `at`.
    fn loses(&self, call: &Call, at: usize, length: usize) -> bool {
        let current = self.loss().clone();
        if let Some((host, loss)) = current {
            let is_inside = |name: &str| host.iter().any(|own| own == name);
            let inside =
                [self.caller(call).is_some_and(|name| is_inside(name)), is_inside(call.to)];
            let (from, to) = (inside[at], inside[1 - at]);
            let is_lost = match loss {
                Loss::Outgoing => from && !to,
                Loss::Incoming | Loss::IncomingBehindProxy => !from && to,
                Loss::LargeOutgoing => from && !to && length > SMALL_BYTES_MAX,
            };
            // Under the lock, so that the end of the loss finds every stuck connection.
            let lasting = self.loss();
            let is_stuck = is_lost && lasting.is_some();
            call.stuck[at].fetch_or(is_stuck, Ordering::SeqCst);
            // Where all packets are lost, so are TCP's acknowledgements of the other direction, which then stops too.
            call.stuck[1 - at].fetch_or(
                is_stuck && matches!(loss, Loss::Outgoing | Loss::Incoming),
                Ordering::SeqCst,
            );
        }
        call.stuck[at].load(Ordering::SeqCst)
    }

    fn relay(self: &Arc<State>, caller: TcpStream, to: &'static str) -> Result<()> {
        let dir = self.cluster.get().context("there is no cluster yet")?;
        let (from, torn, spoilt, stuck) = Default::default();
        let mut call = Call { from, to, ends: vec![caller], torn, spoilt, stuck };
        if self.is_cut(&call) {
            call.torn.store(true, Ordering::SeqCst);
        } else {
            let saved = std::fs::read_to_string(dir.join("dev.json"))?;
            let saved: Value = serde_json::from_str(&saved)?;
            let address = saved["addresses"][to].as_str().context("an address")?;
            let Ok(callee) = TcpStream::connect(address) else { return Ok(()) };
            call.ends.push(callee);
        }
        for end in &call.ends {
            end.set_nodelay(true)?;
        }
        let call = Arc::new(call);
        {
            let mut calls = self.calls();
            calls.retain(|call| call.strong_count() > 0);
            calls.push(Arc::downgrade(&call));
        }
        for at in 0..2 {
            let (state, call) = (Arc::clone(self), Arc::clone(&call));
            std::thread::spawn(move || state.pump(&call, at));
        }
        Ok(())
    }

    fn is_cut(&self, call: &Call) -> bool {
        let cut = self.cut().clone(); // no other connection waits while a caller is looked for
        cut.iter().any(|(who, from)| match from {
            None => who == call.to || self.caller(call) == Some(who),
            Some(from) => *from == call.to && self.caller(call) == Some(who),
        })
    }

    fn caller<'a>(&self, call: &'a Call) -> Option<&'a String> {
        if call.from.get().is_none()
            && let Some(name) = caller_name(self.cluster.get()?, call.ends.first()?)
        {
            call.from.get_or_init(|| name);
        }
        call.from.get()
    }

    /// Carries bytes from one end to the other, until either is gone.
    fn pump(&self, call: &Call, at: usize) {
        let (Some(mut from), to) = (call.ends.get(at), call.ends.get(1 - at)) else { return };
        let mut buffer = vec![0; BUFFER_BYTES];
        let (mut is_first, mut tail) = (at == 0, Vec::new());
        loop {
            let read = from.read(&mut buffer).unwrap_or(0);
            self.inspect(&buffer[..read], std::mem::take(&mut is_first), &mut tail);
            match (self.loses(call, at, read), read) {
                (true, 0) => return,
                (true, _) => continue,
                (false, _) => {}
            }
            if self.is_cut(call) {
                call.torn.store(true, Ordering::SeqCst);
            }
            match (read, to, call.torn.load(Ordering::SeqCst)) {
                // The other end is not told: it hears of this when the node is joined.
                (0, _, true) if self.is_cut(call) => return,
                (_, _, true) if self.is_cut(call) => {}
                (1.., Some(mut to), false) => {
                    let bytes = buffer.get_mut(..read).unwrap_or_default();
                    self.perhaps_spoil(call, bytes);
                    if to.write_all(bytes).is_err() {
                        return call.close();
                    }
                }
                _ => return call.close(),
            }
        }
    }

    fn perhaps_spoil(&self, call: &Call, bytes: &mut [u8]) {
        let mut spoil = self.spoil();
        let left = spoil.get_mut(call.to).filter(|left| **left > 0);
        let middle = bytes.len() / 2;
        if let (Some(left), Some(byte)) = (left, bytes.get_mut(middle)) {
            *left -= 1;
            *byte ^= 0x10;
            call.spoilt.store(true, Ordering::SeqCst);
        }
    }
}

impl Call {
    fn close(&self) {
        for end in &self.ends {
            // It may be closed already.
            drop(end.shutdown(Shutdown::Both));
        }
    }
}

/// The process of the cluster that holds the other end.
fn caller_name(dir: &std::path::Path, caller: &TcpStream) -> Option<String> {
    let (caller, relay) = (caller.peer_addr().ok()?, caller.local_addr().ok()?);
    let inode = socket_inode(caller.port(), relay.port()).expect("the kernel tells of sockets")?;
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let holds = |pid: &str| {
        let mut open = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        open.any(|file| std::fs::read_link(file.path()).is_ok_and(|target| target == socket))
    };
    for file in std::fs::read_dir(dir.join("run")).ok()?.flatten() {
        let path = file.path();
        let pid = std::fs::read_to_string(&path).unwrap_or_default();
        if path.extension().is_some_and(|end| end == "pid")
            && pid.split(' ').next().is_some_and(holds)
        {
            return Some(path.file_stem()?.to_string_lossy().into_owned());
        }
    }
    None
}

/// The inode of the loopback socket between these ports, while a process has it open. It is asked for by itself
/// (`sock_diag(7)`): on a busy machine callers give up sooner than all of `/proc/net/tcp` is read, and call again.
fn socket_inode(from: u16, to: u16) -> std::io::Result<Option<u32>> {
    const BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    const LOOPBACK: [u8; 16] = (0x7f00_0001u128 << 96).to_be_bytes();
    /// Of `idiag_inode` in an answer.
    const INODE_AT: usize = 84;
    let request: [&[u8]; 12] = [
        &72u32.to_ne_bytes(), // `nlmsghdr`: length, type, flags, sequence and sender
        &BY_FAMILY,
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        &[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0], // `inet_diag_req_v2`
        &[0xff; 4],                                            // in any state
        &from.to_be_bytes(),
        &to.to_be_bytes(),
        &LOOPBACK,
        &LOOPBACK,
        &[0; 4],    // on any interface
        &[0xff; 8], // with any cookie
    ];
    let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC;
    // SAFETY: a new descriptor has no other owner.
    let mut kernel = unsafe {
        match libc::socket(libc::AF_NETLINK, kind, libc::NETLINK_SOCK_DIAG) {
            -1 => return Err(std::io::Error::last_os_error()),
            fd => std::fs::File::from_raw_fd(fd),
        }
    };
    kernel.write_all(&request.concat())?;
    let mut answer = [0; INODE_AT + 4];
    let is_found = kernel.read(&mut answer)? == answer.len() && answer[4..6] == BY_FAMILY;
    let inode = answer.last_chunk().map(|inode| u32::from_ne_bytes(*inode));
    Ok(inode.filter(|inode| is_found && *inode != 0))
}
