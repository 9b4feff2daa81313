//! TLS for PostgreSQL's clients: on in a new volume's initial settings, with a self-signed certificate on each host.
//!
//! The files have PostgreSQL's default names, so an operator's own files or `ssl` settings replace them as on stock.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

use crate::server::files::replace_durably;
use crate::server::operator_files::GENERATED;
use crate::server::settings::value_of;

const CERTIFICATE: &str = "server.crt";
const KEY: &str = "server.key";

/// The line for a new volume's settings; none if this PostgreSQL was built without TLS.
pub(crate) fn initial_setting(pg_bin: &Path) -> &'static str {
    let mut command = Command::new(pg_bin.join("postgres"));
    let described = command.arg("--describe-config").env_remove("LD_PRELOAD").output();
    // Without OpenSSL the default of `ssl_ciphers` is `none`.
    let has_ciphers = |line: &str| line.starts_with("ssl_ciphers\t") && !line.contains("\tnone\t");
    match described.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).lines().any(has_ciphers)) {
        true => "ssl = on\n",
        false => "",
    }
}

/// Generates the certificate if the volume's `initial` settings need one and the data directory has none.
pub(crate) fn ensure(pgdata: &Path, initial: &str, instance: &str) -> anyhow::Result<()> {
    let (certificate, key) = (pgdata.join(CERTIFICATE), pgdata.join(KEY));
    // A generated key without a certificate is left from a crash between the two writes.
    let is_foreign = key.symlink_metadata().is_ok()
        && !fs::read(&key).is_ok_and(|key| key.starts_with(GENERATED.as_bytes()));
    if value_of(&[initial], "ssl") != Some("on")
        || certificate.symlink_metadata().is_ok()
        || is_foreign
    {
        return Ok(());
    }
    let (key_pem, certificate_pem) =
        generate(instance).context("cannot generate a TLS certificate")?;
    replace_durably(&key, format!("{GENERATED}{key_pem}").as_bytes())?;
    replace_durably(&certificate, certificate_pem.as_bytes())
}

/// A P-256 key and its certificate, which does not expire.
fn generate(instance: &str) -> Result<(String, String), rcgen::Error> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut wanted = rcgen::CertificateParams::new(["localhost".to_owned()])?;
    wanted.distinguished_name.push(rcgen::DnType::CommonName, instance);
    Ok((key.serialize_pem(), wanted.self_signed(&key)?.pem()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_generated_once_and_never_over_the_operators_files() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path();
        let after = |initial| {
            ensure(dir, initial, "writer").expect("no failure");
            [CERTIFICATE, KEY].map(|name| fs::read_to_string(dir.join(name)).ok())
        };
        assert_eq!(after(""), [None, None], "an older volume");
        let first = after("ssl = on\n");
        assert!(first.iter().all(Option::is_some));
        assert_eq!(after("ssl = on\n"), first);
        fs::remove_file(dir.join(CERTIFICATE)).expect("removed");
        assert!(after("ssl = on\n")[0].is_some(), "after a crash");
        fs::remove_file(dir.join(CERTIFICATE)).expect("removed");
        fs::write(dir.join(KEY), "mine").expect("written");
        assert_eq!(after("ssl = on\n"), [None, Some("mine".to_owned())]);
    }
}
