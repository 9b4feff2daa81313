//! A certificate authority in a directory, with the identities that it has issued beside it.
//!
//! ```text
//! DIR/ca/tls.crt, tls.key      the CA that signs       DIR/ca/next/    its successor, during a rotation
//! DIR/ca/issued                every certificate so far
//! DIR/ca/ca.crt, revoked, crl.pem, mode      copied to every identity
//! DIR/node-a1/ ...             one directory per identity
//! ```
//!
//! Every operation can be repeated after an interruption.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};

use crate::certificate::{self, Certificate, hex, now};
use crate::error::TlsError;
use crate::files::{self, CERTIFICATE, CRL, KEY, MODE, Mode, REVOKED, Revoked, TRUSTED};
use crate::identity::{Identity, Role, URI_PREFIX};
use crate::trust;

const DAY: u64 = 24 * 60 * 60;
const CA_VALID_SECONDS: u64 = 3650 * DAY;
/// Validity begins this much earlier, for hosts whose clocks are behind.
const BACKDATED_SECONDS: u64 = DAY;
const ISSUED: &str = "issued";
const NEXT: &str = "next";

/// A certificate to be issued.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// For which identity.
    pub identity: Identity,
    /// Host names and addresses, for clients that check them. Those of its previous certificate if empty.
    pub hosts: Vec<String>,
    /// For how long; never beyond the CA's own end.
    pub valid_for: Duration,
    /// Its directory, if not beside the CA.
    pub into: Option<PathBuf>,
}

impl Request {
    /// A request for one year.
    #[must_use]
    pub fn new(identity: Identity) -> Request {
        let valid_for = Duration::from_secs(365 * DAY);
        Request { identity, hosts: Vec::new(), valid_for, into: None }
    }
}

/// An identity's directory and the certificate in it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Issued {
    /// Its identity.
    pub identity: Identity,
    /// Where it is.
    pub dir: PathBuf,
    /// Its certificate.
    pub certificate: Certificate,
    /// Whether that is revoked.
    pub is_revoked: bool,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Authority {
    dir: PathBuf,
    ca: PathBuf,
}

fn failed(error: rcgen::Error) -> TlsError {
    TlsError::Invalid(format!("cannot create a certificate: {error}"))
}

/// P-256 rather than the library's default P-384, whose handshakes take several milliseconds: a router makes one for
/// each client whose address it states.
fn new_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn valid_until(hosts: Vec<String>, end: u64) -> Result<CertificateParams, TlsError> {
    let at = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.not_before = at(now().min(end).saturating_sub(BACKDATED_SECONDS));
    params.not_after = at(end);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Sixfold");
    Ok(params)
}

/// A CA's certificate and key in PEM: new ones, or those in the given files.
fn signing_pair(own: Option<(&Path, &Path)>) -> Result<(Vec<u8>, Vec<u8>), TlsError> {
    if let Some((certificate, key)) = own {
        let found = files::first_certificate(certificate)?;
        if !found.is_ca || found.remaining().is_none() {
            return Err(TlsError::content(certificate, "not a CA's certificate, or expired"));
        }
        signer(certificate, key)?;
        // Only this CA is trusted, not the others above it.
        let pem = String::from_utf8_lossy(&files::read(certificate)?).into_owned();
        let first = pem.split_inclusive("-----END CERTIFICATE-----").next().unwrap_or_default();
        let first = &first[first.find("-----BEGIN CERTIFICATE-----").unwrap_or(0)..];
        return Ok((format!("{first}\n").into(), files::read(key)?));
    }
    let key = new_key()?;
    let mut params = valid_until(Vec::new(), now() + CA_VALID_SECONDS)?;
    let name = format!("Sixfold CA {}", hex(&key.public_key_raw()[1..7]));
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(failed)?;
    Ok((certificate.pem().into(), key.serialize_pem().into()))
}

fn signer(certificate: &Path, key: &Path) -> Result<Issuer<'static, KeyPair>, TlsError> {
    let chain = files::certificates(certificate, &files::read(certificate)?)?;
    let der = files::matching_key(&trust::provider(), &chain, (key, &files::read(key)?))?;
    let pair = KeyPair::try_from(&der).map_err(|_| {
        TlsError::content(key, "convert the key to PKCS #8 with `openssl pkcs8 -topk8 -nocrypt`")
    })?;
    Issuer::from_ca_cert_der(&chain[0], pair).map_err(|why| TlsError::content(certificate, why))
}

impl Authority {
    /// Whether the directory holds a CA.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join("ca").join(TRUSTED).exists()
    }

    /// Creates a CA, or takes over the operator's own from a certificate file and a key file.
    ///
    /// # Errors
    /// When the directory already holds one, or the operator's cannot sign.
    pub fn create(dir: &Path, own: Option<(&Path, &Path)>) -> Result<Authority, TlsError> {
        if Authority::exists(dir) {
            let why = "there is a CA already; add identities with `sixfold cert issue`";
            return Err(TlsError::content(dir, why));
        }
        let (certificate, key) = signing_pair(own)?;
        let ca = dir.join("ca");
        files::create_directory(&ca)?;
        files::write_pair(&ca, &certificate, &key)?;
        files::write(&ca, TRUSTED, &certificate)?;
        Authority::open(dir)
    }

    /// Opens an existing CA.
    ///
    /// # Errors
    /// When there is none.
    pub fn open(dir: &Path) -> Result<Authority, TlsError> {
        if !Authority::exists(dir) {
            let why = "there is no CA that this user can read; create one with `sixfold cert init`";
            return Err(TlsError::content(dir, why));
        }
        Ok(Authority { dir: dir.to_owned(), ca: dir.join("ca") })
    }

    /// The certificate of the CA that signs.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn certificate(&self) -> Result<Certificate, TlsError> {
        files::first_certificate(&self.ca.join(CERTIFICATE))
    }

    /// Issues a certificate with a new key. A previous one stays valid until it expires or is revoked.
    ///
    /// # Errors
    /// When the directory belongs to another identity, or cannot be written.
    pub fn issue(&self, request: &Request) -> Result<Issued, TlsError> {
        let end = now().saturating_add(request.valid_for.as_secs());
        self.issue_until(request, end)
    }

    /// [`Authority::issue`] with the end of the validity in seconds since 1970.
    ///
    /// # Errors
    /// The same.
    pub fn issue_until(&self, request: &Request, end: u64) -> Result<Issued, TlsError> {
        let identity = &request.identity;
        let dir = request.into.clone().unwrap_or_else(|| self.dir.join(identity.directory()));
        let before = files::first_certificate(&dir.join(CERTIFICATE)).ok();
        if before.as_ref().is_some_and(|before| before.identity.as_ref() != Some(identity)) {
            return Err(TlsError::content(&dir, "it holds another identity; choose another name"));
        }
        let hosts = match before {
            Some(before) if request.hosts.is_empty() => before.hosts,
            _ => request.hosts.clone(),
        };
        let ca = self.certificate()?;
        let mut params = valid_until(hosts, end.min(ca.not_after))?;
        // etcd's JSON gateway refuses a client with a common name once users are enabled.
        let field = match identity.role() {
            Role::Etcd => DnType::OrganizationalUnitName,
            _ => DnType::CommonName,
        };
        params.distinguished_name.push(field, identity.to_string());
        let uri = format!("{URI_PREFIX}{identity}").try_into().map_err(failed)?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let signer = signer(&self.ca.join(CERTIFICATE), &self.ca.join(KEY))?;
        let signed = params.signed_by(&key, &signer).map_err(failed)?;
        let certificate = Certificate::parse(signed.der()).map_err(TlsError::Invalid)?;
        if certificate.issuer != ca.subject {
            let why = "this CA's name repeats an attribute, which Sixfold cannot sign with; use an \
                       intermediate CA with a simpler name";
            return Err(TlsError::content(&self.ca.join(CERTIFICATE), why));
        }
        // Recorded before it exists, so that it can always be revoked.
        let record = format!("{} {identity} {}\n", certificate.serial, certificate.expires());
        self.append(ISSUED, &record)?;
        files::create_directory(&dir)?;
        self.copy_trust(&dir)?;
        files::write_pair(&dir, signed.pem().as_bytes(), key.serialize_pem().as_bytes())?;
        Ok(Issued { identity: identity.clone(), dir, certificate, is_revoked: false })
    }

    /// The identities beside the CA.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn identities(&self) -> Result<Vec<Issued>, TlsError> {
        let (revoked, mut all) = (self.revoked()?, Vec::new());
        for entry in std::fs::read_dir(&self.dir).map_err(TlsError::file("list", &self.dir))? {
            let dir = entry.map_err(TlsError::file("list", &self.dir))?.path();
            if dir == self.ca || !dir.join(CERTIFICATE).exists() {
                continue;
            }
            let certificate = files::first_certificate(&dir.join(CERTIFICATE))?;
            let is_revoked = revoked.contains(&certificate);
            let identity = certificate.identity.clone();
            all.extend(identity.map(|identity| Issued { identity, dir, certificate, is_revoked }));
        }
        all.sort_by(|a, b| a.identity.cmp(&b.identity));
        Ok(all)
    }

    /// Issues new certificates for all identities beside the CA that are not revoked.
    ///
    /// # Errors
    /// As [`Authority::issue`].
    pub fn renew(&self, valid_for: Duration) -> Result<Vec<Issued>, TlsError> {
        let renew = |old: Issued| {
            self.issue(&Request { valid_for, into: Some(old.dir), ..Request::new(old.identity) })
        };
        self.identities()?.into_iter().filter(|old| !old.is_revoked).map(renew).collect()
    }

    /// Revokes every certificate issued so far for an identity, or the one with a serial number. Returns the
    /// serial numbers.
    ///
    /// # Errors
    /// When `what` is neither, or nothing was issued for it.
    pub fn revoke(&self, what: &str) -> Result<Vec<String>, TlsError> {
        let issued = self.text(ISSUED)?;
        let serials: Vec<String> = match certificate::serial(what) {
            Some(serial) => vec![serial],
            None => {
                what.parse::<Identity>()?;
                let is_its = |line: &&str| line.split(' ').nth(1) == Some(what);
                let serial = |line: &str| certificate::serial(line.split(' ').next()?);
                issued.lines().filter(is_its).filter_map(serial).collect()
            }
        };
        if serials.is_empty() {
            let why = format!("this CA has issued nothing for {what}; see `sixfold cert list`");
            return Err(TlsError::Invalid(why));
        }
        let (revoked, time) = (self.revoked()?, certificate::timestamp(now()));
        let new = serials.iter().filter(|serial| !revoked.has_serial(serial));
        let lines: Vec<_> = new.map(|serial| format!("{serial} # {what}, {time}\n")).collect();
        self.append(REVOKED, &lines.concat())?;
        self.distribute().map(|()| serials)
    }

    /// Sets the mode of every identity, present and future.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn set_mode(&self, mode: Mode) -> Result<(), TlsError> {
        files::write(&self.ca, MODE, format!("{}\n", mode.as_str()).as_bytes())?;
        self.distribute()
    }

    /// First step of a rotation: every identity trusts a successor CA as well.
    ///
    /// # Errors
    /// As [`Authority::create`].
    pub fn prepare_rotation(&self, own: Option<(&Path, &Path)>) -> Result<(), TlsError> {
        let next = self.ca.join(NEXT);
        if own.is_some() || !next.join(CERTIFICATE).exists() {
            let (certificate, key) = signing_pair(own)?;
            files::create_directory(&next)?;
            files::write_pair(&next, &certificate, &key)?;
        }
        let successor = self.text(&format!("{NEXT}/{CERTIFICATE}"))?;
        if !self.text(TRUSTED)?.contains(&successor) {
            self.append(TRUSTED, &successor)?;
        }
        self.distribute()
    }

    /// Second step: the successor signs, and all identities are renewed.
    ///
    /// # Errors
    /// Without the first step.
    pub fn switch_ca(&self, valid_for: Duration) -> Result<Vec<Issued>, TlsError> {
        let next = self.ca.join(NEXT);
        let successor = self.text(&format!("{NEXT}/{CERTIFICATE}"))?;
        if successor.is_empty() || !self.text(TRUSTED)?.contains(&successor) {
            let why = "there is no new CA yet; run `sixfold cert rotate-ca prepare` first";
            return Err(TlsError::Invalid(why.to_owned()));
        }
        files::write_pair(&self.ca, successor.as_bytes(), &files::read(&next.join(KEY))?)?;
        let renewed = self.renew(valid_for)?;
        // The certificate first: without it, what is left of the directory is ignored.
        std::fs::remove_file(next.join(CERTIFICATE))
            .and_then(|()| std::fs::remove_dir_all(&next))
            .map_err(TlsError::file("remove", &next))?;
        Ok(renewed)
    }

    /// Last step: only the CA that signs is trusted.
    ///
    /// # Errors
    /// When an identity beside the CA would be locked out.
    pub fn finish_rotation(&self) -> Result<(), TlsError> {
        let subject = self.certificate()?.subject;
        let is_old = |one: &Issued| !one.is_revoked && one.certificate.issuer != subject;
        if self.ca.join(NEXT).join(CERTIFICATE).exists() || self.identities()?.iter().any(is_old) {
            let why = "the old CA is still in use; run `sixfold cert rotate-ca switch` first";
            return Err(TlsError::Invalid(why.to_owned()));
        }
        files::write(&self.ca, TRUSTED, self.text(CERTIFICATE)?.as_bytes())?;
        self.distribute()
    }

    fn distribute(&self) -> Result<(), TlsError> {
        self.identities()?.iter().try_for_each(|one| self.copy_trust(&one.dir))
    }

    fn copy_trust(&self, into: &Path) -> Result<(), TlsError> {
        for name in [TRUSTED, REVOKED, CRL, MODE] {
            if let Some(content) = files::read_optional(&self.ca.join(name))? {
                files::write(into, name, &content)?;
            }
        }
        Ok(())
    }

    fn revoked(&self) -> Result<Revoked, TlsError> {
        let wrong = |name, why| TlsError::content(&self.ca.join(name), why);
        let revoked = Revoked::parse(self.text(REVOKED)?.as_bytes());
        let mut revoked = revoked.map_err(|why| wrong(REVOKED, why))?;
        if let Some(lists) = files::read_optional(&self.ca.join(CRL))? {
            revoked.add_lists(&lists).map_err(|why| wrong(CRL, why))?;
        }
        Ok(revoked)
    }

    /// One of the CA's files; empty if it does not exist.
    fn text(&self, name: &str) -> Result<String, TlsError> {
        let bytes = files::read_optional(&self.ca.join(name))?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Adds lines to one of the CA's files. The lock keeps concurrent commands from losing each other's.
    fn append(&self, name: &str, lines: &str) -> Result<(), TlsError> {
        let lock = std::fs::File::open(&self.ca).and_then(|dir| dir.lock().map(|()| dir));
        let _lock = lock.map_err(TlsError::file("lock", &self.ca))?;
        let old = self.text(name)?;
        let separator = if old.is_empty() || old.ends_with('\n') { "" } else { "\n" };
        files::write(&self.ca, name, format!("{old}{separator}{lines}").as_bytes())
    }
}
