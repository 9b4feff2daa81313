//! The S3 client's transport: the blocking HTTP client that the rest of Sixfold uses. Every caller waits for its
//! own request, so blocking inside the future delays nothing else.
//!
//! Requests are repeated here and not by the library, whose pauses need a timer that stands still while another thread
//! is blocked. Every answer that is no success becomes a [`Failure`].

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::http::request::Parts;
use ureq::http::{HeaderMap, Request, Response, StatusCode};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{AsSendBody, Proxy};

use super::errors::{Cause, Failure};
use super::lifecycle::is_archive;
use super::parallel::lock;
use super::refusal::{Refusal, one_line};
use super::retry::Pace;
use crate::format::envelope::CONTENT_BYTES_MAX;

/// For one try that is never silent for long, with its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Only a patient caller's requests are repeated for so long.
const WARN_AFTER: Duration = Duration::from_secs(15);
/// Requests that one caller makes at once.
pub(super) const CONCURRENCY: usize = 32;
/// Connections that are kept. A node builds five pieces of a restore at once, and a TLS handshake costs more than a request.
const IDLE_MAX: usize = 5 * CONCURRENCY;
/// A connection has up to four buffers. An answer's headers must fit in one.
const BUFFER_BYTES: usize = 32 << 10;

/// What a store's requests have found out. It outlasts a change of the settings.
#[derive(Debug, Default)]
pub(super) struct Learned {
    pub pace: Pace,
    pub signs: Signs,
    pub needs_checksum: bool,
}

/// What any answer so far has shown of the bucket's configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct Signs {
    /// When an object will be deleted, and by which rule.
    pub expiration: Option<String>,
    pub is_archived: bool,
    pub is_versioned: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Transport {
    proxied: ureq::Agent,
    /// For this host and its link-local credential services, which no proxy can reach.
    direct: ureq::Agent,
    learned: Arc<Mutex<Learned>>,
    repeats: bool,
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Whether the server that has sent this answer has storage classes that cannot be read at once. Google's ARCHIVE can be,
/// and MinIO's classes are the names that its user has given to tiers.
pub(super) fn has_archive_classes(headers: &HeaderMap) -> bool {
    let is_minio = header(headers, "server").is_some_and(|name| name.starts_with("MinIO"));
    !is_minio && !headers.contains_key("x-guploader-uploadid")
}

impl Signs {
    fn note(&mut self, headers: &HeaderMap) {
        // Some buckets say "NotImplemented".
        if let Some(when) =
            header(headers, "x-amz-expiration").filter(|when| when.contains("expiry-date"))
        {
            self.expiration = Some(one_line(when));
        }
        self.is_archived |= has_archive_classes(headers)
            && header(headers, "x-amz-storage-class").is_some_and(is_archive);
        self.is_versioned |= header(headers, "x-amz-version-id").is_some_and(|id| id != "null");
    }
}

impl Transport {
    /// Trusts the certificates in `ca_bundle`, which is PEM, or else the usual public authorities. Without a `proxy`, that
    /// of `HTTPS_PROXY` and its like is used.
    pub fn new(
        ca_bundle: Option<&str>,
        proxy: Option<Proxy>,
        learned: Arc<Mutex<Learned>>,
    ) -> anyhow::Result<Transport> {
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange, but builds without CMake"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
        if let Some(pem) = ca_bundle {
            let what = "cannot read the certificates in AWS_CA_BUNDLE";
            let mut roots = Vec::new();
            for item in parse_pem(pem.as_bytes()) {
                if let PemItem::Certificate(root) = item.context(what)? {
                    roots.push(root);
                }
            }
            tls = tls.root_certs(RootCerts::new_with_certs(&roots));
        }
        let tls = tls.build();
        let config = || {
            ureq::Agent::config_builder()
                .http_status_as_error(false)
                .max_redirects(0)
                .max_idle_connections(IDLE_MAX)
                .max_idle_connections_per_host(IDLE_MAX)
                .input_buffer_size(BUFFER_BYTES)
                .output_buffer_size(BUFFER_BYTES)
                .max_response_header_size(BUFFER_BYTES / 2)
                .tls_config(tls.clone())
                .timeout_global(Some(REQUEST_TIMEOUT))
        };
        let proxy = proxy.or_else(Proxy::try_from_env);
        let (proxied, direct) = (config().proxy(proxy).build(), config().proxy(None).build());
        Ok(Transport { proxied: proxied.into(), direct: direct.into(), learned, repeats: true })
    }

    #[cfg(test)]
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxied.config().proxy()
    }

    pub fn without_repeats(&self) -> Transport {
        Transport { repeats: false, ..self.clone() }
    }

    /// Makes a request until it succeeds or is given up. Every request here may be repeated.
    pub fn send(&self, head: &Parts, body: &[u8]) -> Result<Response<Vec<u8>>, Failure> {
        let is_signed = head.headers.contains_key("x-amz-date")
            || head.uri.query().is_some_and(|query| query.contains("X-Amz-Signature="));
        let server = head.uri.authority().map_or("the store", |server| server.as_str());
        let (mut tries, begun) = (lock(&self.learned).pace.tries(body.len()), Instant::now());
        let mut has_warned = false;
        loop {
            let cause = match self.try_once(head, body, tries.silence) {
                Ok(response) => return Ok(response),
                Err(cause) => cause,
            };
            let pause = tries.after(&cause, begun.elapsed()).filter(|_| self.repeats);
            let failure =
                Failure { server: server.to_owned(), is_for_credentials: !is_signed, cause };
            let Some(pause) = pause else { return Err(failure) };
            if begun.elapsed() > WARN_AFTER && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%failure, "a request to the backup's store fails; retrying");
            }
            // Requests that failed together do not come back together.
            let share = 50 + RandomState::new().hash_one(()) % 51;
            std::thread::sleep(pause * share as u32 / 100);
        }
    }

    fn try_once(
        &self,
        head: &Parts,
        body: &[u8],
        silence: Duration,
    ) -> Result<Response<Vec<u8>>, Cause> {
        let response = if ["PUT", "POST"].contains(&head.method.as_str()) {
            self.exchange(Request::from_parts(head.clone(), body), silence)
        } else {
            self.exchange(Request::from_parts(head.clone(), ()), silence)
        };
        let response = response.map_err(|error| match error {
            ureq::Error::Timeout(_) => Cause::TimedOut,
            ureq::Error::Io(error) => Cause::Network(one_line(&error.to_string())),
            error => Cause::Network(one_line(&error.to_string())),
        })?;
        let is_listing = head
            .uri
            .query()
            .is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        if response.status() == StatusCode::OK
            && let Some(refusal) = Refusal::despite_success(is_listing, response.body())
        {
            return Err(Cause::Refused(refusal));
        }
        let signs = &mut lock(&self.learned).signs;
        signs.note(response.headers());
        if response.status().is_success() {
            return Ok(response);
        }
        let region = header(response.headers(), "x-amz-bucket-region");
        let refusal = Refusal::parse(response.status().as_u16(), region, response.body());
        signs.is_archived |= refusal.is_archived();
        Err(Cause::Refused(refusal))
    }

    fn exchange(
        &self,
        request: Request<impl AsSendBody>,
        silence: Duration,
    ) -> Result<Response<Vec<u8>>, ureq::Error> {
        let host = request.uri().host().unwrap_or_default();
        let is_local = |ip: std::net::Ipv4Addr| ip.is_loopback() || ip.is_link_local();
        let is_direct = ["localhost", "[::1]"].contains(&host) || host.parse().is_ok_and(is_local);
        let agent = if is_direct { &self.direct } else { &self.proxied };
        let request = agent
            .configure_request(request)
            .timeout_connect(Some(silence))
            .timeout_per_write(Some(silence))
            .timeout_per_read(Some(silence));
        let begun = Instant::now();
        let (head, body) = agent.run(request.build())?.into_parts();
        lock(&self.learned).pace.note_answer(begun.elapsed());
        let body = body.into_with_config().limit(CONTENT_BYTES_MAX).read_to_vec()?;
        Ok(Response::from_parts(head, body))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let response = self.send(&head, &body);
        let response =
            response.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))?;
        Ok(response.map(Into::into))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::sync::Barrier;
    use std::thread;

    use super::*;
    use crate::bucket::in_parallel;

    #[test]
    fn the_connections_of_several_callers_are_used_again() -> anyhow::Result<()> {
        const AT_ONCE: usize = 2 * CONCURRENCY;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (head, ()) =
            Request::get(format!("http://{}/", listener.local_addr()?)).body(())?.into_parts();
        // It answers when all have asked, and refuses further connections.
        let all = Arc::new(Barrier::new(AT_ONCE));
        thread::spawn(move || {
            for client in listener.incoming().flatten().take(AT_ONCE) {
                let all = Arc::clone(&all);
                thread::spawn(move || {
                    for _ in BufReader::new(&client)
                        .lines()
                        .map_while(Result::ok)
                        .filter(String::is_empty)
                    {
                        all.wait();
                        (&client).write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx").ok();
                    }
                });
            }
        });
        let transport = Transport::new(None, None, Arc::default())?;
        let get = |()| {
            Ok(transport
                .exchange(Request::from_parts(head.clone(), ()), Duration::from_secs(60))?)
        };
        (0..2).try_for_each(|_| in_parallel(AT_ONCE, vec![(); AT_ONCE], get).map(drop))
    }
}
