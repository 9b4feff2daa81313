//! Proxies in front of one server: a router that forwards as it does to another host, HAProxy and PgBouncer.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;

use crate::sixfold::Sixfold;
use crate::stock::give_to_postgres;
use crate::system::{connect, unprivileged};

/// A running proxy, stopped when dropped.
pub(super) struct Proxy {
    pub name: &'static str,
    pub port: u16,
    process: Child,
    _dir: Option<TempDir>,
}

impl Proxy {
    pub fn router(cluster: &Sixfold) -> Result<Proxy> {
        let saved = std::fs::read(cluster.cluster_dir().join("dev.json"))?;
        let saved: serde_json::Value = serde_json::from_slice(&saved)?;
        let control =
            saved["addresses"]["control"].as_str().context("the control plane's address")?;
        let port = free_port()?;
        let mut command = Command::new(cluster.binary());
        command.args(["router", "--no-handoff", "--control", control]);
        command.args(["--writer", &format!("127.0.0.1:{port}")]).stderr(Stdio::null());
        Proxy::start("router, forwarding", port, command, None)
    }

    /// In TCP mode; none when it is not installed.
    pub fn haproxy(server: u16) -> Result<Option<Proxy>> {
        let Some(dir) = directory_for(&program("haproxy"))? else { return Ok(None) };
        let (port, file) = (free_port()?, dir.path().join("haproxy.cfg"));
        let settings = format!(
            "global\n maxconn 1000\n\
             listen writer\n mode tcp\n option splice-auto\n timeout connect 2s\n timeout client 1h\n \
             timeout server 1h\n bind 127.0.0.1:{port}\n server writer 127.0.0.1:{server}\n"
        );
        std::fs::write(&file, settings)?;
        let mut command = Command::new(program("haproxy"));
        command.args(["-db", "-q", "-f"]).arg(file);
        Proxy::start("HAProxy", port, command, Some(dir)).map(Some)
    }

    /// In session mode; none when it is not installed.
    pub fn pgbouncer(server: u16) -> Result<Option<Proxy>> {
        let Some(dir) = directory_for(&program("pgbouncer"))? else { return Ok(None) };
        let (port, users, file) = (free_port()?, dir.path().join("users"), dir.path().join("ini"));
        std::fs::write(&users, "\"postgres\" \"\"\n")?;
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={server}\n[pgbouncer]\npool_mode = session\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = trust\n\
             auth_file = {}\nmax_client_conn = 1000\ndefault_pool_size = 200\n\
             ignore_startup_parameters = extra_float_digits\n",
            users.display()
        );
        std::fs::write(&file, settings)?;
        for path in [dir.path(), &users, &file] {
            give_to_postgres(path)?;
        }
        let mut command = unprivileged(Path::new(&program("pgbouncer")));
        command.arg("-q").arg(file);
        Proxy::start("PgBouncer", port, command, Some(dir)).map(Some)
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    fn start(
        name: &'static str,
        port: u16,
        mut command: Command,
        dir: Option<TempDir>,
    ) -> Result<Proxy> {
        let process =
            command.stdin(Stdio::null()).spawn().with_context(|| format!("start {name}"))?;
        let proxy = Proxy { name, port, process, _dir: dir };
        for _ in 0..200 {
            if connect(port).is_ok() {
                return Ok(proxy);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("{name} does not answer on port {port}")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("stopping {}: {error}", self.name);
        }
    }
}

/// A directory for a program's configuration, if the program is installed.
fn directory_for(program: &str) -> Result<Option<TempDir>> {
    if !Path::new(program).exists() {
        eprintln!("{program} is not installed: left out");
        return Ok(None);
    }
    Ok(Some(tempfile::Builder::new().prefix("proxy-").tempdir()?))
}

/// The file that `SIXFOLD_HAPROXY` or the like names, or else Debian's.
fn program(name: &str) -> String {
    std::env::var(format!("SIXFOLD_{}", name.to_uppercase()))
        .unwrap_or_else(|_| format!("/usr/sbin/{name}"))
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}
