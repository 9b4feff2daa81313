//! A MinIO server on loopback with test keys. It uses TLS, because pgBackRest knows no other way.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{free_port, wait_until};

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "sixfold-bench";
pub const SECRET_KEY: &str = "sixfold-bench-secret";

/// A running server, stopped when dropped.
pub struct Store {
    dir: tempfile::TempDir,
    pub port: u16,
    server: Child,
}

impl Store {
    /// Starts it, and points the `AWS_*` variables of this process and its children at it. No other thread may run.
    #[expect(
        clippy::disallowed_methods,
        reason = "every client of the store inherits this environment"
    )]
    pub fn start() -> Result<Store> {
        let (dir, port) = (tempfile::Builder::new().prefix("minio-").tempdir()?, free_port()?);
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
        let (data, certificate) = (dir.path().join("data"), dir.path().join("public.crt"));
        fs::create_dir_all(data.join(BUCKET))?;
        let names = ["127.0.0.1", "localhost"].map(str::to_owned);
        let made = rcgen::generate_simple_self_signed(names)?;
        fs::write(&certificate, made.cert.pem())?;
        fs::write(dir.path().join("private.key"), made.signing_key.serialize_pem())?;

        let installed =
            Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../target/minio/bin/minio"));
        let program = if installed.exists() { installed } else { Path::new("minio") };
        let server = Command::new(program)
            .args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}"), "--certs-dir"])
            .args([dir.path(), &data])
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", dir.path())
            .envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)])
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "on")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("start MinIO; `make install-bench` installs it")?;
        let mut store = Store { dir, port, server };

        let is_foreign = |name: &str| name.starts_with("AWS_") || name.starts_with("PGBACKREST_");
        let foreign = std::env::vars_os().filter(|(name, _)| is_foreign(&name.to_string_lossy()));
        for (name, _) in foreign.collect::<Vec<_>>() {
            // SAFETY: no other thread runs.
            unsafe { std::env::remove_var(name) };
        }
        for (name, value) in [
            ("AWS_ENDPOINT_URL", format!("https://127.0.0.1:{port}").as_str()),
            ("AWS_CA_BUNDLE", certificate.to_str().context("a path in UTF-8")?),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ] {
            // SAFETY: no other thread runs.
            unsafe { std::env::set_var(name, value) };
        }
        wait_until("MinIO has started", Duration::from_millis(100), || {
            ensure!(store.server.try_wait()?.is_none(), "MinIO has exited");
            let is_formatted = data.join(".minio.sys/config/config.json").exists();
            Ok(is_formatted && std::net::TcpStream::connect(("127.0.0.1", port)).is_ok())
        })?;
        Ok(store)
    }

    /// Where a prefix's objects are on disk.
    pub fn path(&self, prefix: &str) -> PathBuf {
        self.dir.path().join("data").join(BUCKET).join(prefix)
    }
}

/// Bytes of the files below a directory, which for MinIO include a few hundred per object.
pub fn bytes_below(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_file() => found.len(),
        _ => bytes_below(&entry.path()),
    };
    entries.map(bytes).sum()
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.server.kill().and_then(|()| self.server.wait()) {
            eprintln!("stopping MinIO: {error}");
        }
    }
}
