//! The server's TLS parameters as PgBouncer's, such that it completes no handshake that the server would refuse. Pure.

use anyhow::{Context as _, ensure};
use registry::pool_access::TlsSettings;

/// PostgreSQL's names and PgBouncer's, from old to new.
const VERSIONS: [(&str, &str); 4] =
    [("TLSv1", "tlsv1.0"), ("TLSv1.1", "tlsv1.1"), ("TLSv1.2", "tlsv1.2"), ("TLSv1.3", "tlsv1.3")];
/// PgBouncer takes one curve. These are the usual ones, with PgBouncer's name first.
const CURVES: [&[&str]; 3] =
    [&["prime256v1", "secp256r1", "P-256"], &["secp384r1", "P-384"], &["secp521r1", "P-521"]];

/// Lines for PgBouncer's settings. Adds a message to `unsupported` if they refuse a protocol version that the server has.
pub(super) fn restrictions(
    server: &TlsSettings,
    has_tls13_ciphers: bool,
    unsupported: &mut Vec<String>,
) -> anyhow::Result<String> {
    let first = position(&server.version_min, 0)?;
    let mut last = position(&server.version_max, VERSIONS.len() - 1)?;
    let mut text = String::new();
    if !server.tls13_ciphers.is_empty() && last == VERSIONS.len() - 1 {
        if has_tls13_ciphers {
            text += &setting("client_tls13_ciphers", &server.tls13_ciphers)?;
        } else {
            let why = "ssl_tls13_ciphers needs PgBouncer 1.25, so TLS 1.3 is refused; install that, or reset the parameter";
            ensure!(first < last, why);
            unsupported.push(why.to_owned());
            last -= 1;
        }
    }
    ensure!(
        first <= last,
        "ssl_min_protocol_version is above ssl_max_protocol_version; correct one"
    );
    let versions: Vec<_> = VERSIONS[first..=last].iter().map(|(_, name)| *name).collect();
    text += &setting("client_tls_protocols", &versions.join(","))?;
    // The separator keeps PgBouncer from taking `DEFAULT` or `ALL` for a keyword of its own.
    text += &setting("client_tls_ciphers", &format!("{}:", server.ciphers))?;
    Ok(text + &setting("client_tls_ecdhcurve", curve(&server.groups))?)
}

fn position(version: &str, unrestricted: usize) -> anyhow::Result<usize> {
    let found = VERSIONS.iter().position(|(name, _)| *name == version);
    let found = found.or(version.is_empty().then_some(unrestricted));
    found.with_context(|| format!("the pooler does not know the protocol version {version}"))
}

/// Any other value is passed on, and PgBouncer refuses it unless it is one curve that it has.
fn curve(groups: &str) -> &str {
    let is_listed = |name: &&str| {
        let mut listed = groups.split([':', '/']).map(|group| group.trim_start_matches(['?', '*']));
        listed.any(|group| group.eq_ignore_ascii_case(name))
    };
    CURVES.iter().find(|names| names.iter().any(is_listed)).map_or(groups, |names| names[0])
}

fn setting(name: &str, value: &str) -> anyhow::Result<String> {
    ensure!(
        !value.contains(char::is_control),
        "the TLS parameter {value:?} has a control character; remove it"
    );
    Ok(format!("{name} = {value}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_pgbouncer_cannot_restrict_is_refused() -> anyhow::Result<()> {
        let mut server = TlsSettings {
            version_min: "TLSv1.2".to_owned(),
            ciphers: "ALL".to_owned(),
            tls13_ciphers: "TLS_AES_256_GCM_SHA384".to_owned(),
            groups: "X25519:p-384".to_owned(),
            ..TlsSettings::default()
        };
        let mut unsupported = Vec::new();
        assert!(restrictions(&server, true, &mut unsupported)?.contains("tlsv1.2,tlsv1.3\n"));
        assert_eq!(
            restrictions(&server, false, &mut unsupported)?,
            "client_tls_protocols = tlsv1.2\nclient_tls_ciphers = ALL:\nclient_tls_ecdhcurve = secp384r1\n"
        );
        assert_eq!(unsupported.len(), 1);
        server.version_min = "TLSv1.3".to_owned();
        assert!(restrictions(&server, false, &mut unsupported).is_err());
        server.ciphers = "ALL\nauth_type = trust".to_owned();
        assert!(restrictions(&server, true, &mut unsupported).is_err());
        Ok(())
    }
}
