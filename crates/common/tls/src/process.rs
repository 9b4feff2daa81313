//! The credentials that this process's connections use.
//!
//! A program that has installed none, and reaches a development cluster's control plane in plaintext over loopback,
//! is told where that cluster's identities are. If its user may read them, it uses the administrator's for that
//! cluster's storage nodes (A7).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use types::ClusterId;

use crate::certificate::hex;
use crate::credentials::Credentials;
use crate::files::Mode;

/// The response header with a [`development_hint`].
pub const DEVELOPMENT_HEADER: &str = "sixfold-development";
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

static INSTALLED: OnceLock<Arc<Credentials>> = OnceLock::new();
static ADOPTED: Mutex<BTreeMap<ClusterId, Arc<Credentials>>> = Mutex::new(BTreeMap::new());

/// Makes these the credentials of every listener and client that is created from now on. The first call counts.
pub fn install(credentials: Arc<Credentials>) {
    INSTALLED.get_or_init(|| credentials);
}

/// The installed credentials.
#[must_use]
pub fn installed() -> Option<Arc<Credentials>> {
    INSTALLED.get().cloned()
}

fn adopted() -> MutexGuard<'static, BTreeMap<ClusterId, Arc<Credentials>>> {
    ADOPTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The credentials for a cluster's storage nodes.
#[must_use]
pub fn for_cluster(cluster: ClusterId) -> Option<Arc<Credentials>> {
    installed().or_else(|| adopted().get(&cluster).cloned())
}

/// What a development cluster's control plane tells plaintext callers: the cluster, and where its identities are.
#[must_use]
pub fn development_hint(cluster: ClusterId) -> Option<String> {
    let own = installed().filter(|own| own.snapshot().mode() == Mode::Development)?;
    Some(format!("{cluster} {}", hex(own.directory().parent()?.as_os_str().as_bytes())))
}

/// Takes up a [`development_hint`]. One that cannot be used is ignored; the nodes then refuse this program.
pub fn adopt(hint: &str) {
    let Some((cluster, dir)) = parse_hint(hint) else { return };
    let dir = dir.join("admin");
    let known = adopted().get(&cluster).filter(|known| known.directory() == dir).cloned();
    if known.is_some_and(|known| known.reload().is_ok()) {
        return;
    }
    match Credentials::load(&dir) {
        Ok(found) if found.snapshot().mode() == Mode::Development => {
            adopted().insert(cluster, found);
        }
        _ => {}
    }
}

/// The directory with a development cluster's CA and identities, if its control plane answers at this address.
#[must_use]
pub fn development_directory(control: &str) -> Option<PathBuf> {
    let port = control.strip_prefix("127.0.0.1:").or(control.strip_prefix("localhost:"))?;
    let url = format!("http://127.0.0.1:{}/topology", port.parse::<u16>().ok()?);
    let request = ureq::get(url).config().proxy(None).http_status_as_error(false).max_redirects(0);
    let answer = request.timeout_global(Some(ANSWERS_WITHIN)).build().call().ok()?;
    let (_, dir) = parse_hint(answer.headers().get(DEVELOPMENT_HEADER)?.to_str().ok()?)?;
    let admin = Credentials::load(&dir.join("admin")).ok()?;
    (admin.snapshot().mode() == Mode::Development).then_some(dir)
}

fn parse_hint(hint: &str) -> Option<(ClusterId, PathBuf)> {
    let (cluster, path) = hint.split_once(' ')?;
    let byte = |at: usize| u8::from_str_radix(path.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..path.len()).step_by(2).map(byte).collect();
    Some((cluster.parse().ok()?, OsString::from_vec(bytes?).into()))
}
