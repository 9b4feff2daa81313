//! Keeps certificates in Secrets valid, by signing them or by asking cert-manager. The CAs' keys stay in Secrets of the
//! installation's namespace that no pod mounts (rule K5).

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tls::{Certificate, Identity, Signer};

use crate::api::{Kind, Kubernetes, Object, ObjectExt as _, text, waiting};
use crate::config::{Authority, CertificateRequest, Config};
use crate::objects::{self, Objects, Scope};

const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
pub const TRUSTED: &str = "ca.crt";
/// For nodes whose clocks are behind.
const BACKDATED_SECONDS: u64 = 24 * 3600;

/// Two workers must not both create a CA.
static CA_LOCK: Mutex<()> = Mutex::new(());

/// The identities of the chart's pods, and the operator's own with a copy in `own_dir`.
pub fn keep_for_installation(config: &Config, api: &Kubernetes, own_dir: &Path) -> Result<()> {
    let objects = Objects::new(api, None);
    let scope = objects.within(&config.namespace);
    let outcomes: Vec<_> =
        config.identities.iter().map(|request| keep(config, &scope, request)).collect();
    let own = keep(
        config,
        &scope,
        &CertificateRequest::internal(
            "sixfold-operator-identity".to_owned(),
            "admin/operator".to_owned(),
        ),
    )?;
    std::fs::create_dir_all(own_dir)?;
    for name in [TRUSTED, KEY, CERTIFICATE] {
        let content =
            own.secret(name).with_context(|| format!("Secret {} has no {name}", own.name()))?;
        if std::fs::read_to_string(own_dir.join(name)).ok().as_ref() != Some(&content) {
            std::fs::write(own_dir.join(name), content)?;
        }
    }
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

/// Returns the Secret.
pub fn keep(
    config: &Config,
    scope: &Scope<'_>,
    request: &CertificateRequest,
) -> Result<Arc<Object>> {
    let (name, seconds) = (&request.secret, config.certificate_duration.as_secs());
    let found = scope.get(Kind::Secret, name)?;
    if let Some(issuers) = &config.issuers {
        let issuer =
            issuers.get(&request.authority).context("certificates.certManager lacks an issuer")?;
        let order = scope.apply(
            Kind::Certificate,
            name,
            order(request, issuer, seconds, &scope.marks(name)),
        )?;
        let message = format!(
            "cert-manager has not issued Certificate {name} yet. {}",
            text(&order.condition("Ready")["message"])
        );
        return Ok(found.ok_or_else(|| waiting("WaitingForCertificate", message))?);
    }
    let now = UNIX_EPOCH.elapsed()?.as_secs();
    let ca = authority(config, scope.api, request.authority, now)?;
    let identity: Option<Identity> = request.identity.as_deref().map(str::parse).transpose()?;
    let is_current = |secret: &Arc<Object>| {
        let Some(found) = secret.secret(CERTIFICATE).and_then(|pem| Certificate::from_pem(&pem))
        else {
            return false;
        };
        secret.secret(TRUSTED) == ca.secret(CERTIFICATE)
            && secret.secret(KEY).is_some()
            && (&found.identity, &found.hosts) == (&identity, &request.hosts)
            && found.not_before <= now
            && found.not_after > now + seconds / 3
    };
    if let Some(current) = found.filter(is_current) {
        return Ok(current);
    }
    let [certificate, key] = signer(&ca)?.issue(
        identity.as_ref(),
        request.hosts.clone(),
        &(now - BACKDATED_SECONDS..=now + seconds),
    )?;
    tracing::info!(namespace = scope.namespace, secret = name, "issuing a certificate");
    scope.apply(
        Kind::Secret,
        name,
        tls_secret([
            (CERTIFICATE, certificate),
            (KEY, key),
            (TRUSTED, ca.secret(CERTIFICATE).unwrap_or_default()),
        ]),
    )
}

fn tls_secret<const N: usize>(values: [(&str, String); N]) -> Value {
    let mut secret = objects::secret(values);
    secret["type"] = "kubernetes.io/tls".into();
    secret
}

/// cert-manager's `Certificate`.
fn order(request: &CertificateRequest, issuer: &str, seconds: u64, marks: &Value) -> Value {
    json!({ "spec": {
        "secretName": request.secret,
        "secretTemplate": marks,
        "issuerRef": { "kind": "ClusterIssuer", "name": issuer },
        "duration": format!("{seconds}s"),
        "subject": { "organizations": ["Sixfold"] },
        "dnsNames": request.hosts,
        "uris": Vec::from_iter(request.identity.iter().map(|identity| format!("sixfold://{identity}"))),
        "usages": ["digital signature", "server auth", "client auth"],
        "privateKey": { "algorithm": "ECDSA", "size": 256, "encoding": "PKCS8", "rotationPolicy": "Always" },
    }})
}

fn signer(ca: &Object) -> Result<Signer> {
    let [certificate, key] = [CERTIFICATE, KEY].map(|name| ca.secret(name).unwrap_or_default());
    Signer::from_pem(&certificate, &key)
        .with_context(|| format!("Secret {} holds no usable CA", ca.name()))
}

/// A CA's Secret, which the user may have supplied. It has no owner, and so outlasts the chart.
fn authority(
    config: &Config,
    api: &Kubernetes,
    authority: Authority,
    now: u64,
) -> Result<Arc<Object>> {
    let (_lock, name) = (env::lock(&CA_LOCK), format!("sixfold-{authority:?}-ca").to_lowercase());
    let signer = match api.get(Kind::Secret, &config.namespace, &name)? {
        Some(found) => match signer(&found)?.extended(now)? {
            Some(extended) => extended,
            None => return Ok(found),
        },
        None => Signer::generate()?,
    };
    let secret = tls_secret([
        (CERTIFICATE, signer.certificate_pem().to_owned()),
        (KEY, signer.key_pem().to_owned()),
    ]);
    let secret = Objects::new(api, None).within(&config.namespace).complete(&name, secret);
    api.apply(Kind::Secret, &config.namespace, &name, secret).map(Arc::new)
}
