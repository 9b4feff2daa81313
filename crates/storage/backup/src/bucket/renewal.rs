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
    /// With when they were granted, and for how long they are used.
    current: Mutex<Option<(Arc<AwsCredential>, Instant, Duration)>>,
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
        if let Some((credential, since, used_for)) = &*current
            && since.elapsed() < *used_for
        {
            return Ok(Arc::clone(credential));
        }
        let Granted { access_key_id, secret_access_key, token, expiration } = self.fetch()?;
        let expires: Time =
            expiration.parse().map_err(|_| "the answer's Expiration is not a time")?;
        let valid_for = expires.since(Time::now());
        let used_for = valid_for.saturating_sub(RENEW_BEFORE).max(ASK_EVERY.min(valid_for));
        let credential = Arc::new(AwsCredential {
            key_id: access_key_id,
            secret_key: secret_access_key,
            token: Some(token),
        });
        *current = Some((Arc::clone(&credential), Instant::now(), used_for));
        Ok(credential)
    }

    fn fetch(&self) -> Outcome<Granted> {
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
                Ok(Granted::from_sts(&self.ask(Method::POST, url.as_str(), None)?)?)
            }
            Service::Container { url, token_file } => {
                let token = token_file.as_deref().map(read_token).transpose()?;
                let header = token.as_deref().map(|token| ("authorization", token));
                Ok(Granted::from_json(&self.ask(Method::GET, url, header)?)?)
            }
            Service::Instance { url, allows_v1 } => {
                self.fetch_for_instance(url.trim_end_matches('/'), *allows_v1)
            }
        }
    }

    fn fetch_for_instance(&self, url: &str, allows_v1: bool) -> Outcome<Granted> {
        let is_forbidden = |failure: &Failure| {
            matches!(failure.cause, Cause::Refused(Refusal { status: 403, .. }))
        };
        let lifetime = Some(("x-aws-ec2-metadata-token-ttl-seconds", "600"));
        let token = match self.ask(Method::PUT, &format!("{url}/latest/api/token"), lifetime) {
            Err(error) if allows_v1 && error.downcast_ref().is_some_and(is_forbidden) => None,
            token => {
                Some(clean("the metadata service's token", &String::from_utf8_lossy(&token?))?)
            }
        };
        let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token));
        let roles = format!("{url}/latest/meta-data/iam/security-credentials/");
        let role = self.ask(Method::GET, &roles, header)?;
        let role = clean("the name of the instance's role", &String::from_utf8_lossy(&role))?;
        Ok(Granted::from_json(&self.ask(Method::GET, &format!("{roles}{role}"), header)?)?)
    }

    fn ask(&self, method: Method, url: &str, header: Option<(&str, &str)>) -> Outcome<Vec<u8>> {
        let mut request = Request::builder().method(method).uri(url);
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let (head, ()) = request.body(())?.into_parts();
        Ok(self.transport.send(&head, &[])?.into_body())
    }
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
