//! A MinIO server on loopback with one bucket and test keys, stopped when dropped. Clients reach it through an
//! [`S3Proxy`], which has no faults at first.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{PATIENCE, free_port_pair, tools_dir};
use crate::faults::s3_proxy::S3Proxy;

/// The bucket's name.
pub const BUCKET: &str = "backups";
const ACCESS_KEY: &str = "sixfold-test";
const SECRET_KEY: &str = "sixfold-test-secret";
const CALL: &str = "import boto3, json, sys
_, endpoint, service, operation, arguments = sys.argv
call = getattr(boto3.client(service, endpoint_url=endpoint), operation)
print(json.dumps(call(**json.loads(arguments)), default=str))";

/// A running server.
pub struct Minio {
    _dir: tempfile::TempDir,
    port: u16,
    server: Child,
    proxy: S3Proxy,
}

impl Minio {
    /// Starts it and waits until it answers.
    ///
    /// # Errors
    /// When it is not installed, or does not answer for [`PATIENCE`].
    pub fn start() -> Result<Minio> {
        let dir = tempfile::Builder::new().prefix("sixfold-minio-").tempdir()?;
        let (data, log, port) =
            (dir.path().join("data"), dir.path().join("log"), free_port_pair()?);
        std::fs::create_dir_all(data.join(BUCKET))?;
        let proxy = S3Proxy::start(port)?;
        let output = File::create(&log)?;
        let server = Command::new("minio")
            .args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")])
            .arg(&data)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", dir.path())
            .envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)])
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "on")])
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .context("start MinIO; `make install-test` installs it")?;
        let (mut minio, begun) = (Minio { _dir: dir, port, server, proxy }, Instant::now());
        while !minio.is_ready().unwrap_or(false) {
            let is_starting = minio.server.try_wait()?.is_none() && begun.elapsed() < PATIENCE;
            ensure!(is_starting, "MinIO did not start: {}", std::fs::read_to_string(&log)?);
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(minio)
    }

    fn is_ready(&self) -> Result<bool> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.write_all(b"GET /minio/health/cluster HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer.split(' ').nth(1) == Some("200"))
    }

    /// The variables that lead an S3 client here and nowhere else.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://127.0.0.1:{}", self.proxy.port());
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ENDPOINT_URL_S3", endpoint.as_str()),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// Calls an operation of `s3` or `sts` by its name in boto3, as the administrator and past the proxy.
    ///
    /// # Errors
    /// When it fails, or [`crate::installed::python_clients`] are missing.
    pub fn call(&self, service: &str, operation: &str, arguments: &Value) -> Result<Value> {
        let endpoint = format!("http://127.0.0.1:{}", self.port);
        let output = Command::new(tools_dir().join("venv/bin/python"))
            .args(["-c", CALL, &endpoint, service, operation, &arguments.to_string()])
            .env_clear()
            .envs(self.environment())
            .envs([("AWS_CONFIG_FILE", "/dev/null"), ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")])
            .env("AWS_DEFAULT_REGION", "us-east-1")
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// What is between it and the clients.
    #[must_use]
    pub fn proxy(&self) -> &S3Proxy {
        &self.proxy
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.server.kill().and_then(|()| self.server.wait()).ok();
    }
}
