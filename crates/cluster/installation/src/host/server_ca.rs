//! The CA that clients trust. It signs the database servers' certificates for the installation's domain, and can sign
//! for no other. It is separate from the internal CAs, so that rotating those changes nothing for clients.
//!
//! ```text
//! TLS/server/ca.crt, ca.key    the CA           TLS/server/domain    written last; the host has a domain once it exists
//! ```

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use durable::Access;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use registry::Domain;
use serde::{Deserialize, Serialize};
use system::private;
use x509_parser::pem::parse_x509_pem;

const DIRECTORY: &str = "server";
const CERTIFICATE: &str = "ca.crt";
const KEY: &str = "ca.key";
const DOMAIN: &str = "domain";

const DAY: u64 = 24 * 60 * 60;
const CA_VALID_SECONDS: u64 = 30 * 365 * DAY;
const VALID_SECONDS: u64 = 365 * DAY;
/// A certificate with less time left is renewed.
const RENEW_WITHIN_SECONDS: u64 = 120 * DAY;
/// Validity begins this much earlier, for clients whose clocks are behind.
const BACKDATED_SECONDS: u64 = DAY;

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// A domain and its CA, in PEM. The join file carries it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerCa {
    pub domain: Domain,
    certificate: String,
    key: String,
}

/// What a server's certificate needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Current,
    /// It is self-signed, damaged, near its end, not valid yet, or for other names or another key.
    Renew,
    /// Another CA signed it, so it is the user's.
    Foreign,
}

/// A [`ServerCa`] without its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublicCa {
    pub domain: Domain,
    certificate: String,
}

pub(crate) fn new_key() -> anyhow::Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("cannot generate a key")
}

fn parameters(
    names: &[String],
    common_name: &str,
    now: u64,
    seconds: u64,
) -> anyhow::Result<CertificateParams> {
    let at = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut parameters = CertificateParams::new(names)?;
    parameters.not_before = at(now.saturating_sub(BACKDATED_SECONDS));
    parameters.not_after = at(now + seconds);
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, "Sixfold");
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    Ok(parameters)
}

fn read(tls: &Path, name: &str) -> anyhow::Result<Option<String>> {
    let path = tls.join(DIRECTORY).join(name);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

impl ServerCa {
    /// Its first and last second.
    pub fn validity(&self) -> Option<[u64; 2]> {
        let (_, pem) = parse_x509_pem(self.certificate.as_bytes()).ok()?;
        tls::Certificate::parse(&pem.contents).ok().map(|own| [own.not_before, own.not_after])
    }

    pub fn create(domain: Domain) -> anyhow::Result<ServerCa> {
        let key = new_key()?;
        // Clients that trust several installations look their CAs up by name.
        let name = format!("Sixfold server CA {:08x}", crc32c::crc32c(key.public_key_raw()));
        let mut parameters = parameters(&[], &name, now(), CA_VALID_SECONDS)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName(domain.to_string())],
            excluded_subtrees: Vec::new(),
        });
        let certificate = parameters.self_signed(&key)?.pem();
        Ok(ServerCa { domain, certificate, key: key.serialize_pem() })
    }

    pub fn public(&self) -> PublicCa {
        PublicCa { domain: self.domain.clone(), certificate: self.certificate.clone() }
    }

    /// The one in a host's TLS directory.
    pub fn load(tls: &Path) -> anyhow::Result<Option<ServerCa>> {
        let Some(domain) = read(tls, DOMAIN)? else { return Ok(None) };
        let damaged = || {
            let dir = tls.join(DIRECTORY);
            format!("{} is damaged; run `sixfold dns enable` again", dir.display())
        };
        Ok(Some(ServerCa {
            domain: domain.parse().ok().with_context(damaged)?,
            certificate: read(tls, CERTIFICATE)?.with_context(damaged)?,
            key: read(tls, KEY)?.with_context(damaged)?,
        }))
    }

    /// Only its certificate, which every user may read.
    pub fn certificate_in(tls: &Path) -> anyhow::Result<Option<String>> {
        read(tls, CERTIFICATE)
    }

    /// Writes it into a host's TLS directory.
    pub fn save(&self, tls: &Path) -> anyhow::Result<()> {
        self.issuer()?;
        let (dir, domain) = (tls.join(DIRECTORY), format!("{}\n", self.domain));
        private::create_passage(&dir)
            .with_context(|| format!("cannot create {}", dir.display()))?;
        for (name, text, mode) in [
            (KEY, &self.key, 0o600),
            (CERTIFICATE, &self.certificate, 0o644),
            (DOMAIN, &domain, 0o644),
        ] {
            durable::replace_as(&dir.join(name), text, Access::mode(mode))?;
        }
        Ok(())
    }

    fn issuer(&self) -> anyhow::Result<Issuer<'static, KeyPair>> {
        let issuer = KeyPair::from_pem(&self.key)
            .and_then(|key| Issuer::from_ca_cert_pem(&self.certificate, key));
        issuer.context("the CA of the domain cannot be used")
    }

    /// An instance's certificate for its key, in PEM.
    pub fn issue(
        &self,
        cluster: &str,
        process: &str,
        key: &KeyPair,
        now: u64,
    ) -> anyhow::Result<String> {
        let names = self.domain.certificate_names(cluster, process);
        // Not a host name: a common name has at most 64 characters, and some libraries check one against the domain.
        let mut parameters =
            parameters(&names, &format!("instance {process}"), now, VALID_SECONDS)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;
        // The default is derived from the key, which a renewal keeps.
        parameters.serial_number = Some(new_key()?.public_key_raw()[..17].to_vec().into());
        Ok(parameters.signed_by(key, &self.issuer()?)?.pem())
    }

    /// Judges the certificate that an instance has.
    pub fn judge(
        &self,
        pem: &str,
        cluster: &str,
        process: &str,
        key: &KeyPair,
        now: u64,
    ) -> Verdict {
        let decode = |text: &str| parse_x509_pem(text.as_bytes()).map(|(_, pem)| pem).ok();
        let (Some(own), Some(ca)) = (decode(pem), decode(&self.certificate)) else {
            return Verdict::Renew;
        };
        let (Ok(certificate), Ok(ca)) = (own.parse_x509(), ca.parse_x509()) else {
            return Verdict::Renew;
        };
        if certificate.issuer() != ca.subject() {
            let is_self_signed = certificate.issuer() == certificate.subject();
            return if is_self_signed { Verdict::Renew } else { Verdict::Foreign };
        }
        let (validity, names) =
            (certificate.validity(), self.domain.certificate_names(cluster, process));
        let is_current = validity.not_before.timestamp() <= now.cast_signed()
            && validity.not_after.timestamp() >= (now + RENEW_WITHIN_SECONDS).cast_signed()
            && *certificate.public_key().subject_public_key.data == *key.public_key_raw()
            && tls::Certificate::parse(&own.contents).is_ok_and(|parsed| parsed.hosts == names);
        if is_current { Verdict::Current } else { Verdict::Renew }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_early_after_a_clock_jump_and_for_other_names_or_keys()
    -> anyhow::Result<()> {
        let create = || ServerCa::create("db.test".parse().expect("a domain"));
        let (ca, key, now) = (create()?, new_key()?, now());
        let pem = ca.issue("main", "main-1", &key, now)?;
        let at = |time| ca.judge(&pem, "main", "main-1", &key, time);
        assert_eq!([now, now + 200 * DAY].map(at), [Verdict::Current; 2]);
        assert_eq!([now + 300 * DAY, now + 900 * DAY, now - 2 * DAY].map(at), [Verdict::Renew; 3]);
        assert_eq!(ca.judge(&pem, "other", "main-1", &key, now), Verdict::Renew);
        assert_eq!(ca.judge(&pem, "main", "main-1", &new_key()?, now), Verdict::Renew);
        assert_eq!(create()?.judge(&pem, "main", "main-1", &key, now), Verdict::Foreign);
        Ok(())
    }
}
