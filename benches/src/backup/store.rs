//! A MinIO server on loopback with test keys. Each backup has its own prefix, and its own proxy that delays and counts
//! requests. The proxies speak TLS, because pgBackRest knows no other way.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{free_port, wait_until};
use crate::s3_proxy::{Faults, S3Proxy};
use crate::sixfold::open_to_everyone;

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "sixfold-bench";
pub const SECRET_KEY: &str = "sixfold-bench-secret";

/// A running server, stopped when dropped.
pub struct Store {
    dir: tempfile::TempDir,
    port: u16,
    server: Child,
    latency: Duration,
    certificate: String,
    key: String,
    prefixes: AtomicU32,
}

/// One backup's place in the store. Its objects are removed when it is dropped.
pub struct Prefix {
    pub name: String,
    pub proxy: S3Proxy,
    /// Where its objects are on disk.
    pub path: PathBuf,
}

impl Store {
    /// Starts it, and points the `AWS_*` variables of this process and its children at it. No other thread may run.
    pub fn start(latency: Duration) -> Result<Store> {
        let (dir, port) = (tempfile::Builder::new().prefix("minio-").tempdir()?, free_port()?);
        open_to_everyone(dir.path())?;
        let (data, trusted) = (dir.path().join("data"), dir.path().join("proxy.crt"));
        fs::create_dir_all(data.join(BUCKET))?;
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        fs::write(&trusted, &certificate)?;
        set_environment(port, &trusted)?;

        let server = Command::new("minio")
            .args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")])
            .arg(&data)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", dir.path())
            .envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)])
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "on")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("start MinIO; `make install-bench` installs it")?;
        let prefixes = AtomicU32::new(0);
        let mut store = Store { dir, port, server, latency, certificate, key, prefixes };
        wait_until("MinIO has started", Duration::from_millis(100), || {
            ensure!(store.server.try_wait()?.is_none(), "MinIO has exited");
            let is_formatted = data.join(".minio.sys/config/config.json").exists();
            Ok(is_formatted && std::net::TcpStream::connect(("127.0.0.1", port)).is_ok())
        })?;
        Ok(store)
    }

    /// A prefix that has not been used.
    pub fn prefix(&self) -> Result<Prefix> {
        let name = format!("backup-{}", self.prefixes.fetch_add(1, Ordering::Relaxed));
        let proxy = S3Proxy::start_tls(self.port, &self.certificate, &self.key)?;
        proxy.set_faults(Faults { latency: self.latency, ..Faults::default() });
        Ok(Prefix { path: self.dir.path().join("data").join(BUCKET).join(&name), name, proxy })
    }
}

/// A client that is not told its proxy still reaches nothing but this server.
#[expect(
    clippy::disallowed_methods,
    reason = "every client of the store inherits this environment"
)]
fn set_environment(port: u16, trusted: &Path) -> Result<()> {
    let is_foreign = |name: &str| name.starts_with("AWS_") || name.starts_with("PGBACKREST_");
    let foreign = std::env::vars_os().filter(|(name, _)| is_foreign(&name.to_string_lossy()));
    for (name, _) in foreign.collect::<Vec<_>>() {
        // SAFETY: no other thread runs.
        unsafe { std::env::remove_var(name) };
    }
    for (name, value) in [
        ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}").as_str()),
        ("AWS_CA_BUNDLE", trusted.to_str().context("a path in UTF-8")?),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ] {
        // SAFETY: no other thread runs.
        unsafe { std::env::set_var(name, value) };
    }
    Ok(())
}

/// The files below a directory with their sizes. MinIO adds a few hundred bytes to each object.
pub fn files_below(dir: &Path) -> Vec<(PathBuf, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_file() => vec![(entry.path(), found.len())],
        _ => files_below(&entry.path()),
    };
    entries.flat_map(files).collect()
}

impl Drop for Prefix {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.path).ok(); // or with the store
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.server.kill().and_then(|()| self.server.wait()) {
            eprintln!("stopping MinIO: {error}");
        }
    }
}
