//! The S3 client's transport: the blocking HTTP client that the rest of Sixfold uses. Every caller waits for its
//! own request, so blocking inside the future delays nothing else.

use std::time::Duration;

use anyhow::Context as _;
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::format::envelope::CONTENT_BYTES_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// For a whole request, with its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub(super) struct Transport {
    proxied: ureq::Agent,
    /// For this host and its link-local credential services, which no proxy can reach.
    direct: ureq::Agent,
}

impl Transport {
    /// Trusts the certificates in `ca_bundle`, which is PEM, or else the usual public authorities.
    pub fn new(ca_bundle: Option<&str>) -> anyhow::Result<Transport> {
        let mut tls = TlsConfig::builder();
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
                .tls_config(tls.clone())
                .timeout_connect(Some(CONNECT_TIMEOUT))
                .timeout_recv_response(Some(RESPONSE_TIMEOUT))
                .timeout_global(Some(REQUEST_TIMEOUT))
        };
        let (proxied, direct) = (config().build(), config().proxy(None).build());
        Ok(Transport { proxied: proxied.into(), direct: direct.into() })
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
        let host = head.uri.host().unwrap_or_default();
        let is_local = |ip: std::net::Ipv4Addr| ip.is_loopback() || ip.is_link_local();
        let is_direct = ["localhost", "[::1]"].contains(&host) || host.parse().is_ok_and(is_local);
        let agent = if is_direct { &self.direct } else { &self.proxied };
        let response = match ["PUT", "POST"].contains(&head.method.as_str()) {
            true => agent.run(ureq::http::Request::from_parts(head, &body[..])),
            false => agent.run(ureq::http::Request::from_parts(head, ())),
        };
        let (head, body) = response.map_err(classify)?.into_parts();
        let body = body.into_with_config().limit(CONTENT_BYTES_MAX).read_to_vec();
        Ok(HttpResponse::from_parts(head, body.map_err(classify)?.into()))
    }
}

/// Every request here may be repeated, so a network error is always of a kind that is retried.
fn classify(error: ureq::Error) -> HttpError {
    use ureq::Error::{ConnectionFailed, HostNotFound, Io, Timeout};
    let kind = match error {
        Io(_) | Timeout(_) | HostNotFound | ConnectionFailed => HttpErrorKind::Connect,
        _ => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, error)
}
