//! A forwarding replica uses the server's key even if that has a passphrase, and obeys the server's TLS settings.

use std::fs;

use anyhow::{Result, ensure};
use tests::stock::{directory_for_postgres, unprivileged};
use tests::{Cluster, Options};

use super::client;
use super::pair::replica_port;

#[test]
fn a_replica_decrypts_its_key_once_and_keeps_the_tls_minimum() -> Result<()> {
    if !tests::installed::program("openssl") {
        return Ok(());
    }
    let scratch = tempfile::tempdir()?;
    tests::cluster::open_to_everyone(scratch.path())?;
    let home = scratch.path().join("keys");
    directory_for_postgres(&home)?;
    let made = unprivileged("openssl".as_ref())?
        .args(["req", "-new", "-x509", "-subj", "/CN=localhost", "-passout", "pass:100% secret"])
        .args(["-out", "tls.crt", "-keyout", "tls.key"])
        .current_dir(&home)
        .output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let keys = home.display();
    // It works only in a data directory, and records its user and its prompt.
    let command = format!(
        "test -f PG_VERSION && echo $(id -u) '%p' >> {keys}/calls && echo '100%% secret' # end"
    );
    let cluster = Cluster::up(Options::with(&[
        "--replicas=1",
        "--write-forwarding",
        "--set=ssl_min_protocol_version=TLSv1.3",
        &format!("--set=ssl_cert_file={keys}/tls.crt"),
        &format!("--set=ssl_key_file={keys}/tls.key"),
        &format!("--set=ssl_passphrase_command={command}"),
    ]))?;
    let port = replica_port(&cluster)?;
    let write = |options: &str| {
        let options = format!("sslmode=verify-ca sslrootcert={keys}/tls.crt {options}");
        client("psql", port, &options, &["-XAtqwc", "create table t (); drop table t"])
    };

    let by_servers = fs::read_to_string(home.join("calls"))?;
    write("")?;
    write("")?;
    let calls = fs::read_to_string(home.join("calls"))?;
    let like_a_server = by_servers.lines().next().unwrap_or_default();
    ensure!(calls == format!("{by_servers}{like_a_server}\n"), "{calls}");

    let error = write("ssl_max_protocol_version=TLSv1.2").expect_err("below the minimum");
    ensure!(error.to_string().contains("alert protocol version"), "{error}");
    Ok(())
}
