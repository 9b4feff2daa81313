//! The API's side of an HTTP request: limits, the signature, and the XML response.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use axum::response::{IntoResponse as _, Response};
use telemetry::{ClientAddress, read_body};

use crate::protocol::params::pairs;
use crate::protocol::signature::{self, Claim};
use crate::protocol::xml;
use crate::{Api, Caller, Error, Params, Result, Time, keys};

/// Largest request body.
pub const REQUEST_BYTES_MAX: usize = 256 << 10;
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Answers a request for the path `/`.
pub async fn serve_request(api: Arc<Api>, request: Request) -> Response {
    let id = keys::random(32);
    let (status, body) = match answer(api, request, id.clone()).await {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => {
            if error.status() >= 500 {
                tracing::warn!(request = id, %error, "a request failed");
            }
            let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST);
            (status, xml::error(&error, &id))
        }
    };
    (status, [(CONTENT_TYPE, "text/xml"), (REQUEST_ID, id.as_str())], body).into_response()
}

async fn answer(api: Arc<Api>, request: Request, id: String) -> Result<String> {
    let (head, body) = request.into_parts();
    let body =
        read_body(&head.headers, body, REQUEST_BYTES_MAX).await.map_err(|(status, why)| {
            let is_large = status == StatusCode::PAYLOAD_TOO_LARGE;
            Error::new(if is_large { "RequestEntityTooLarge" } else { "MalformedQueryString" }, why)
        })?;
    api.blocking(move |api| {
        let address = head.extensions.get::<ClientAddress>().map(|from| from.0.to_string());
        let address = address.as_deref().unwrap_or_default();
        let headers = head.headers.iter().map(|(name, value)| {
            (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        });
        let headers: Vec<_> = headers.collect();
        let (method, query) = (head.method.as_str(), head.uri.query().unwrap_or_default());
        let request = signature::Request { method, query, headers: &headers, body: &body };
        let key = authenticate(api, &request).inspect_err(|error| {
            if error.status() < 500 {
                tls::audit::refused(None, address, "call the RDS API", &error.message);
            }
        })?;
        let params = Params::new(pairs(query.as_bytes())?.into_iter().chain(pairs(&body)?))?;
        let result = api.call(Caller { key: &key, address }, &params)?;
        Ok(xml::response(params.required("Action")?, &result, &id))
    })
    .await
}

fn authenticate(api: &Api, request: &signature::Request<'_>) -> Result<keys::AccessKey> {
    let claim = Claim::read(request, &api.config.region, Time::now())?;
    let key = keys::find(&api.control, &claim.key_id)?;
    claim.verify(&key.secret).map(|()| key)
}
