//! The control plane over an etcd that demands a client certificate and a password.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use control::meta::MetaStore as _;
use control::meta::etcd::{Etcd, EtcdAccess};
use serde_json::{Value, json};
use tests::cluster::{PATIENCE, free_port_pair, sixfold_binary};
use tls::{Authority, Request};

use super::eventually;

/// Killed when dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Result<Running> {
        Ok(Running(
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
        ))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("killing a process: {error}");
        }
    }
}

fn start_etcd(dir: &Path, identity: &Path, port: u16) -> Result<Running> {
    let (url, peer) =
        (format!("https://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", port + 1));
    let mut etcd = Command::new("etcd");
    etcd.arg("--data-dir").arg(dir.join("etcd")).args(["--bcrypt-cost", "4", "--client-cert-auth"]);
    etcd.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    etcd.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    etcd.args(["--initial-cluster", &format!("default={peer}")]);
    for (flag, file) in [("cert", "tls.crt"), ("key", "tls.key"), ("trusted-ca", "ca.crt")] {
        etcd.arg(format!("--{flag}-file")).arg(identity.join(file));
    }
    Running::start(&mut etcd)
}

#[test]
fn the_control_plane_verifies_etcd_and_logs_in_with_a_certificate_and_a_password() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let scratch = tempfile::tempdir()?;
    let (dir, port) = (scratch.path(), free_port_pair()?);
    let authority = Authority::create(&dir.join("tls"), None)?;
    let mut server = Request::new("etcd/server".parse()?);
    server.hosts = vec!["127.0.0.1".to_owned()];
    let _etcd = start_etcd(dir, &authority.issue(&server)?.dir, port)?;
    let client = authority.issue(&Request::new("etcd/client".parse()?))?.dir;
    let (url, password) = (format!("https://127.0.0.1:{port}"), dir.join("password"));
    let read = |url: &str, tls: &Path, has_user: bool| {
        let mut access = EtcdAccess::default();
        access.tls = Some(tls.to_owned());
        access.user = has_user.then(|| ("root".to_owned(), password.clone()));
        let read = Etcd::with_access(url, "/sixfold", access)?.read("");
        read.map(|found| found.records.len()).map_err(|error| anyhow::anyhow!("{error:#}"))
    };
    eventually("etcd answers", || read(&url, &client, false).map(|_| true))?;

    let anonymous = dir.join("anonymous");
    std::fs::create_dir(&anonymous)?;
    std::fs::copy(client.join("ca.crt"), anonymous.join("ca.crt"))?;
    ensure!(read(&url, &anonymous, false).is_err(), "etcd asks for no certificate");
    let foreign = Authority::create(&dir.join("foreign"), None)?.issue(&server)?.dir;
    let refuses = |outcome: Result<usize>, words: &str| match outcome {
        Err(error) if error.to_string().contains(words) => Ok(()),
        other => Err(anyhow::anyhow!("expected `{words}`, got {other:?}")),
    };
    refuses(read(&url, &foreign, false), "not signed by a CA")?;

    let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(PATIENCE)).build();
    let agent = tls::http::external_agent(&client, config)?;
    let post = |path: &str, token: &str, body: Value| -> Result<Value> {
        let request = agent.post(format!("{url}/v3/auth/{path}"));
        let request =
            if token.is_empty() { request } else { request.header("Authorization", token) };
        Ok(request.send_json(body)?.body_mut().read_json()?)
    };
    let login = json!({ "name": "root", "password": "first" });
    post("user/add", "", login.clone())?;
    post("role/add", "", json!({ "name": "root" }))?;
    post("user/grant", "", json!({ "user": "root", "role": "root" }))?;
    post("enable", "", json!({}))?;
    refuses(read(&url, &client, false), "--etcd-user")?;
    std::fs::write(&password, "wrong\n")?;
    refuses(read(&url, &client, true), "authentication failed")?;

    std::fs::write(&password, "first\n")?;
    let listen = format!("127.0.0.1:{}", free_port_pair()?);
    let mut control = Command::new(sixfold_binary());
    control.args(["control", "--listen", &listen, "--etcd", &url, "--etcd-user", "root"]);
    control.arg("--etcd-tls").arg(&client).arg("--etcd-password-file").arg(&password);
    let _control = Running::start(control.arg("--dir").arg(dir.join("control")))?;
    eventually("it leads", || Ok(registry::Client::new(&listen).topology().map(|_| true)?))?;
    ensure!(read(&url, &client, true)? > 0, "the records are not in etcd");

    // A new password ends the token; the store then reads the file again.
    let mut access = EtcdAccess::default();
    (access.tls, access.user) = (Some(client.clone()), Some(("root".to_owned(), password.clone())));
    let store = Etcd::with_access(&url, "/sixfold", access)?;
    store.read("")?;
    let granted = post("authenticate", "", login)?;
    let change = json!({ "name": "root", "password": "second" });
    post("user/changepw", granted["token"].as_str().unwrap_or_default(), change)?;
    ensure!(store.read("").is_err(), "the old token still works");
    std::fs::write(&password, "second")?;
    store.read("")?;
    Ok(())
}
