//! The servers' TLS settings mean the same through the proxy as without it (F16).

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use pgwire::startup::TLS_REQUEST;
use rustls::{ClientConfig, ClientConnection, ProtocolVersion, RootCertStore};

use crate::Case;
use crate::fixture::{Fixture, PATIENCE, connect, program, run, value, wait_until};

pub const CASES: &[Case] = &[
    ("handshakes end as the standby's do", handshakes_end_as_the_standbys_do),
    ("the writer's TLS settings apply", the_writers_tls_settings_apply),
    ("TLS 1.2 with a version 1 certificate", tls12_with_a_version_1_certificate),
    ("unusual hellos", unusual_hellos),
];

/// The version of TLS that the writer sees.
const WRITE: &str = "insert into t values (1) returning (select version from pg_stat_ssl where pid = pg_backend_pid())";
const TLS12_ONLY: &str = "ssl_max_protocol_version=TLSv1.2";
/// Options of `openssl s_client`.
const CLIENTS: &[&str] = &[
    "",
    "-tls1_1 -cipher DEFAULT@SECLEVEL=0",
    "-tls1_2",
    "-tls1_3",
    "-tls1_2 -cipher ECDHE-ECDSA-AES128-GCM-SHA256",
    "-tls1_2 -cipher ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-ECDSA-AES256-GCM-SHA384",
    "-ciphersuites TLS_CHACHA20_POLY1305_SHA256",
    "-ciphersuites TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384",
    "-groups X25519",
    "-groups P-256",
    "-groups P-384:P-256",
];

/// Runs `ALTER SYSTEM`, and waits until new connections see the effect.
fn alter_system(port: u16, change: &str) -> Result<()> {
    let loaded = || value(&mut connect(port, "")?, "select pg_conf_load_time()");
    let before = loaded()?;
    let mut admin = connect(port, "")?;
    admin.batch_execute(&format!("alter system {change}"))?;
    admin.batch_execute("select pg_reload_conf()")?;
    wait_until("the server reloads", || Ok(loaded()? != before))
}

fn with_setting<T>(port: u16, name: &str, given: &str, work: impl FnOnce() -> T) -> Result<T> {
    alter_system(port, &format!("set {name} = '{given}'"))?;
    let outcome = work();
    alter_system(port, &format!("reset {name}")).map(|()| outcome)
}

fn has_openssl() -> bool {
    let version = run(Command::new("openssl").arg("version"));
    version.inspect_err(|_| println!("skipped: openssl is not installed")).is_ok()
}

/// The version, cipher suite and group that a client gets; nothing if it is refused.
fn handshake(port: u16, options: &str) -> Result<Vec<String>> {
    let arguments =
        format!("s_client -brief -starttls postgres -connect 127.0.0.1:{port} {options}");
    let output = Command::new("openssl").args(arguments.split_whitespace()).output()?;
    let labels = ["Protocol version:", "Ciphersuite:", "Temp Key:"];
    let said = String::from_utf8_lossy(&output.stderr);
    let agreed = said.lines().filter(|line| labels.iter().any(|label| line.contains(label)));
    Ok(agreed.map(str::to_owned).collect())
}

/// Output or error.
fn psql(fixture: &Fixture, options: &str, sql: &str) -> String {
    let to =
        format!("host=127.0.0.1 port={} user=postgres sslmode=require {options}", fixture.port);
    run(program("psql").args(["-XAtqwc", sql, &to])).unwrap_or_else(|error| error.to_string())
}

fn handshakes_end_as_the_standbys_do(fixture: &Fixture) -> Result<()> {
    if !has_openssl() {
        return Ok(());
    }
    let mut settings = vec![
        ("ssl_min_protocol_version", "TLSv1.3"),
        ("ssl_max_protocol_version", "TLSv1.2"),
        ("ssl_ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384"),
        ("ssl_prefer_server_ciphers", "off"),
    ];
    if fixture.on_standby("show server_version_num")?.parse::<u32>()? >= 180_000 {
        settings.push(("ssl_groups", "secp384r1"));
        settings.push(("ssl_tls13_ciphers", "TLS_AES_128_GCM_SHA256"));
    } else {
        settings.push(("ssl_ecdh_curve", "secp384r1"));
    }
    let standby = fixture.standby_port();
    let mut differences = Vec::new();
    for (name, given) in settings {
        with_setting(standby, name, given, || {
            for options in CLIENTS {
                let direct = handshake(standby, options)?;
                ensure!(!options.is_empty() || direct.len() == 3, "{name}: {direct:?}");
                let proxied = handshake(fixture.port, options)?;
                if proxied != direct {
                    differences.push(format!("{name}, `{options}`: {proxied:?}, not {direct:?}"));
                }
            }
            Ok(())
        })??;
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

fn the_writers_tls_settings_apply(fixture: &Fixture) -> Result<()> {
    with_setting(fixture.primary_port(), "ssl_min_protocol_version", "TLSv1.3", || {
        let refused = psql(fixture, TLS12_ONLY, WRITE);
        ensure!(refused.contains("accepts none of the client's TLS"), "{refused}");
        ensure!(psql(fixture, TLS12_ONLY, "select 1") == "1", "it cannot read");
        let admitted = psql(fixture, "", WRITE);
        ensure!(admitted == "TLSv1.3", "{admitted}");
        Ok(())
    })?
}

/// Before OpenSSL 3.2, the commands in PostgreSQL's manual make such certificates.
fn tls12_with_a_version_1_certificate(fixture: &Fixture) -> Result<()> {
    if !has_openssl() {
        return Ok(());
    }
    let data = value(&mut fixture.primary()?, "show data_directory")?;
    let script = "umask 022; openssl req -new -key server.key -subj /CN=localhost \
        | openssl x509 -req -signkey server.key -out old.crt";
    run(Command::new("sh").args(["-c", script]).current_dir(data))?;
    let write = || psql(fixture, TLS12_ONLY, WRITE);
    let version = with_setting(fixture.primary_port(), "ssl_cert_file", "old.crt", write)?;
    ensure!(version == "TLSv1.2", "{version}");
    Ok(())
}

/// A connection on which the proxy awaits a `ClientHello`.
fn request_tls(fixture: &Fixture) -> Result<TcpStream> {
    let mut socket = TcpStream::connect(("127.0.0.1", fixture.port))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.write_all(&TLS_REQUEST)?;
    let mut answer = [0];
    socket.read_exact(&mut answer)?;
    ensure!(answer == *b"S");
    Ok(socket)
}

fn unusual_hellos(fixture: &Fixture) -> Result<()> {
    const ALERT: u8 = 21;
    // This one is split into many records, and lists the suites of TLS 1.3 without offering that version.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    config.max_fragment_size = Some(32);
    let mut client = ClientConnection::new(Arc::new(config), "localhost".try_into()?)?;
    // It trusts no certificate, and so stops once the version is agreed.
    let ended = client.complete_io(&mut request_tls(fixture)?);
    ensure!(client.protocol_version() == Some(ProtocolVersion::TLSv1_2), "{ended:?}");

    let mut socket = request_tls(fixture)?;
    socket.write_all(&pgwire::startup::start(&[("user", "postgres")]))?;
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer)?;
    ensure!(answer.first() == Some(&ALERT), "a startup packet in clear got {answer:?}");

    with_setting(fixture.standby_port(), "authentication_timeout", "5s", || {
        ensure!(request_tls(fixture)?.read(&mut [0])? == 0, "a silent client got an answer");
        Ok(())
    })?
}
