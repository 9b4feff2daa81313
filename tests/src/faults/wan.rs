//! The network between the regions of a development cluster, which can be cut. Each region's control plane and stream
//! are reached through a proxy. While it is cut, bytes vanish without a word; connections that lost some are closed
//! when it is joined again.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

/// See the module's description. It forwards as long as this process lives.
#[derive(Debug)]
pub struct Wan {
    arguments: Vec<String>,
    regions: u16,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    first: Mutex<PathBuf>,
    is_cut: AtomicBool,
    bytes: AtomicU64,
    plaintext: AtomicU64,
}

/// The directory of a region, given that of the first.
#[must_use]
pub fn region_dir(first: &Path, index: usize, name: &str) -> PathBuf {
    if index == 0 { first.to_owned() } else { first.join("regions").join(name) }
}

/// The address of the control plane of the cluster in `dir`.
///
/// # Errors
/// When it has none yet.
pub fn control_of(dir: &Path) -> Result<String> {
    let saved: Value = serde_json::from_str(&std::fs::read_to_string(dir.join("dev.json"))?)?;
    Ok(saved["addresses"]["control"].as_str().context("the control plane's address")?.to_owned())
}

fn stream_of(dir: &Path) -> Result<String> {
    let view =
        registry::Client::new(&control_of(dir)?).globals()?.pop().context("a global database")?;
    view.status(&view.region).and_then(|own| own.stream_listen.clone()).context("a listener")
}

impl Wan {
    /// No proxies, so nothing is counted or cut.
    pub(crate) fn direct(regions: &[&str]) -> Result<Wan> {
        let arguments = vec![format!("--regions={}", regions.join(","))];
        Ok(Wan { arguments, regions: regions.len().try_into()?, state: Arc::default() })
    }

    /// Proxies for these regions, which carry one global database.
    ///
    /// # Errors
    /// When there is no free port.
    pub fn new(regions: &[&'static str]) -> Result<Wan> {
        let mut wan = Wan::direct(regions)?;
        type Find = fn(&Path) -> Result<String>;
        for (index, &region) in regions.iter().enumerate() {
            for (what, find) in [("control", control_of as Find), ("stream", stream_of as Find)] {
                let listener = TcpListener::bind("127.0.0.1:0").context("a port for a proxy")?;
                wan.arguments.push(format!("--through={what}@{region}={}", listener.local_addr()?));
                let state = Arc::clone(&wan.state);
                std::thread::spawn(move || {
                    for caller in listener.incoming().flatten() {
                        let state = Arc::clone(&state);
                        std::thread::spawn(move || {
                            let dir =
                                region_dir(&state.first.lock().expect("no panic"), index, region);
                            // The caller sees its connection close, as it would without a proxy.
                            state.forward(&caller, || find(&dir)).ok();
                        });
                    }
                });
            }
        }
        Ok(wan)
    }

    /// What `dev up` must be told.
    #[must_use]
    pub fn arguments(&self) -> &[String] {
        &self.arguments
    }

    /// How many regions it joins.
    #[must_use]
    pub fn regions(&self) -> u16 {
        self.regions
    }

    /// Where the first region is.
    pub fn set_cluster(&self, dir: PathBuf) {
        *self.state.first.lock().expect("no panic") = dir;
    }

    /// Cuts every region off from the others, or joins them again.
    pub fn set_cut(&self, is_cut: bool) {
        self.state.is_cut.store(is_cut, Ordering::SeqCst);
    }

    /// Bytes that have crossed it, in both directions.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.state.bytes.load(Ordering::SeqCst)
    }

    /// Connections that did not begin with a TLS handshake.
    #[must_use]
    pub fn plaintext_connections(&self) -> u64 {
        self.state.plaintext.load(Ordering::SeqCst)
    }
}

impl State {
    fn wait_until_joined(&self) {
        while self.is_cut.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn forward(&self, caller: &TcpStream, find: impl FnOnce() -> Result<String>) -> Result<()> {
        if self.is_cut.load(Ordering::SeqCst) {
            return Ok(std::io::copy(&mut &*caller, &mut std::io::sink()).map(drop)?);
        }
        let (callee, mut first) = (TcpStream::connect(find()?)?, [0]);
        if caller.peek(&mut first)? == 1 && !tls::is_tls(first[0]) {
            self.plaintext.fetch_add(1, Ordering::SeqCst);
        }
        std::thread::scope(|scope| {
            scope.spawn(|| self.pump(&callee, caller));
            self.pump(caller, &callee);
        });
        Ok(())
    }

    fn pump(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = vec![0; 64 << 10];
        to.set_nodelay(true).ok();
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if self.is_cut.load(Ordering::SeqCst) || to.write_all(&buffer[..count]).is_err() {
                break;
            }
            self.bytes.fetch_add(count as u64, Ordering::SeqCst);
        }
        self.wait_until_joined();
        // Either may be closed already.
        [from, to].into_iter().for_each(|end| drop(end.shutdown(Shutdown::Both)));
    }
}
