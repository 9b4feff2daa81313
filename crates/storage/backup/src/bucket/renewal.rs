//! Temporary credentials from STS, a container's agent or the instance metadata service. The S3 library's own clients
//! for these panic on a token or an answer that does not fit into a header (rule B260).

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use ureq::http::{Method, Request};

use super::credentials::{Granted, clean};
use super::errors::{Cause, Failure};
use super::http::Transport;
use super::parallel::lock;
use super::refusal::Refusal;
use crate::time::Time;

/// Credentials are renewed this long before they expire.
const RENEW_BEFORE: Duration = Duration::from_secs(300);
/// A server may go on granting the old ones until then, so it is asked only this often.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// After a failed renewal, the old credentials serve for this long before the next try.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// With less time left, they might expire during a request.
const LEFT_MIN: Duration = Duration::from_secs(30);

/// A [`Failure`] stays one, so that the store can tell what happened.
type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A server that grants credentials.
#[derive(Debug)]
pub(super) enum Service {
    WebIdentity { url: String, token_file: String, role: String, session: String },
    Container { url: String, token_file: Option<String> },
    Instance { url: String, allows_v1: bool },
}

/// One service's current credentials.
#[derive(Debug)]
pub(super) struct Renewed {
    service: Service,
    transport: Transport,
    current: Mutex<Option<Current>>,
}

#[derive(Debug)]
struct Current {
    credential: Arc<AwsCredential>,
    granted_at: Instant,
    /// Both count from then.
    renew_after: Duration,
    valid_for: Duration,
}

impl Current {
    fn is_valid(&self) -> bool {
        self.granted_at.elapsed() + LEFT_MIN < self.valid_for
    }
}

/// The file is read each time, because its owner replaces it.
fn read_token(path: &str) -> Result<String, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("cannot read the token file {path}: {error}"))?;
    clean(&format!("the token file {path}"), &text)
}

impl Renewed {
    pub fn new(service: Service, transport: Transport) -> Renewed {
        Renewed { service, transport, current: Mutex::default() }
    }

    /// Other requests wait for the one that renews.
    fn get(&self) -> Outcome<Arc<AwsCredential>> {
        let mut current = lock(&self.current);
        match current.as_mut() {
            Some(old) if old.granted_at.elapsed() < old.renew_after => {
                Ok(Arc::clone(&old.credential))
            }
            Some(old) if old.is_valid() => {
                // Repeating it would hold up requests that can do without it.
                match self.renew(&self.transport.without_repeats()) {
                    Ok(new) => *old = new,
                    Err(error) => {
                        tracing::warn!(%error, "cannot renew the backup's credentials; using the old ones while they last");
                        old.renew_after = old.granted_at.elapsed() + RETRY_AFTER;
                    }
                }
                Ok(Arc::clone(&old.credential))
            }
            _ => Ok(Arc::clone(&current.insert(self.renew(&self.transport)?).credential)),
        }
    }

    fn renew(&self, transport: &Transport) -> Outcome<Current> {
        let Granted { access_key_id, secret_access_key, token, expiration } =
            self.fetch(transport)?;
        let expires: Time =
            expiration.parse().map_err(|_| "the answer's Expiration is not a time")?;
        let valid_for = expires.since(Time::now());
        let renew_after = valid_for.saturating_sub(RENEW_BEFORE).max(ASK_EVERY.min(valid_for));
        let credential = Arc::new(AwsCredential {
            key_id: access_key_id,
            secret_key: secret_access_key,
            token: Some(token),
        });
        Ok(Current { credential, granted_at: Instant::now(), renew_after, valid_for })
    }

    fn fetch(&self, transport: &Transport) -> Outcome<Granted> {
        match &self.service {
            Service::WebIdentity { url, token_file, role, session } => {
                let mut url = url::Url::parse(url)?;
                url.query_pairs_mut()
                    .append_pair("Action", "AssumeRoleWithWebIdentity")
                    .append_pair("Version", "2011-06-15")
                    .append_pair("DurationSeconds", "3600")
                    .append_pair("RoleArn", role)
                    .append_pair("RoleSessionName", session)
                    .append_pair("WebIdentityToken", &read_token(token_file)?);
                Ok(Granted::from_sts(&ask(transport, Method::POST, url.as_str(), None)?)?)
            }
            Service::Container { url, token_file } => {
                let token = token_file.as_deref().map(read_token).transpose()?;
                let header = token.as_deref().map(|token| ("authorization", token));
                Ok(Granted::from_json(&ask(transport, Method::GET, url, header)?)?)
            }
            Service::Instance { url, allows_v1 } => {
                fetch_for_instance(transport, url.trim_end_matches('/'), *allows_v1)
            }
        }
    }
}

fn fetch_for_instance(transport: &Transport, url: &str, allows_v1: bool) -> Outcome<Granted> {
    let is_forbidden =
        |failure: &Failure| matches!(failure.cause, Cause::Refused(Refusal { status: 403, .. }));
    let lifetime = Some(("x-aws-ec2-metadata-token-ttl-seconds", "600"));
    let token = match ask(transport, Method::PUT, &format!("{url}/latest/api/token"), lifetime) {
        Err(error) if allows_v1 && error.downcast_ref().is_some_and(is_forbidden) => None,
        token => Some(clean("the metadata service's token", &String::from_utf8_lossy(&token?))?),
    };
    let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token));
    let roles = format!("{url}/latest/meta-data/iam/security-credentials/");
    let role = ask(transport, Method::GET, &roles, header)?;
    let role = clean("the name of the instance's role", &String::from_utf8_lossy(&role))?;
    Ok(Granted::from_json(&ask(transport, Method::GET, &format!("{roles}{role}"), header)?)?)
}

fn ask(
    transport: &Transport,
    method: Method,
    url: &str,
    header: Option<(&str, &str)>,
) -> Outcome<Vec<u8>> {
    let mut request = Request::builder().method(method).uri(url);
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    let (head, ()) = request.body(())?.into_parts();
    Ok(transport.send(&head, &[])?.into_body())
}

#[async_trait::async_trait]
impl CredentialProvider for Renewed {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.get().map_err(|error| {
            let source = if error.is::<Failure>() {
                error
            } else {
                format!("cannot get credentials: {error}").into()
            };
            object_store::Error::Generic { store: "S3", source }
        })
    }
}

#[cfg(test)]
mod tests;
