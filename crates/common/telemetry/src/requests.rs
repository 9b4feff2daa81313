//! What every HTTP API does about bad requests: 413 for an oversized body, a warning for each unknown JSON
//! field, and error messages of bounded length.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, Request};
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use input::abbreviate;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};

/// Largest request body.
const BODY_BYTES_MAX: usize = 2 << 20;
/// An oversized body is read and discarded up to this size: a client that is still sending when the
/// connection closes never sees the reply.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// Longest error message; parsers quote their input in theirs.
const MESSAGE_BYTES_MAX: usize = 2000;
/// Most warnings in one reply.
const WARNINGS_MAX: usize = 10;

/// A JSON request body. Top-level fields that `T` does not know are ignored, so that newer clients keep working,
/// and are listed under `warnings` in the reply, so that a typing error is noticed.
///
/// The known fields are those that `T` serializes: unlike a deserializer, that sees through `serde(flatten)`.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned + Serialize, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = JsonRejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, JsonRejection> {
        let exchange = request.extensions().get::<Arc<Exchange>>().cloned();
        let Json(value) = Json::from_request(request, state).await?;
        if let Some(exchange) = exchange {
            exchange.warnings.get_or_init(|| unknown_fields(&exchange.body, &value));
        }
        Ok(JsonBody(value))
    }
}

/// What [`guard`] and [`JsonBody`] share about one request.
struct Exchange {
    body: Bytes,
    warnings: OnceLock<Vec<String>>,
}

/// A request's body, for middleware; the route still gets it.
#[must_use]
pub fn request_body(request: &Request) -> &[u8] {
    request.extensions().get::<Arc<Exchange>>().map_or(&[], |exchange| &exchange.body)
}

/// A warning for each field of the body that the value has no use for.
fn unknown_fields(body: &[u8], value: &impl Serialize) -> Vec<String> {
    let fields = |json: &[u8]| -> BTreeMap<String, IgnoredAny> {
        serde_json::from_slice(json).unwrap_or_default()
    };
    let known = fields(&serde_json::to_vec(value).unwrap_or_default());
    let warning = |field: String| {
        let known = known.keys().cloned().collect::<Vec<_>>().join(", ");
        format!("unknown field `{}` was ignored; known fields: {known}", abbreviate(&field, 80))
    };
    let unknown = fields(body).into_keys().filter(|field| !known.contains_key(field));
    unknown.take(WARNINGS_MAX).map(warning).collect()
}

/// Middleware around every route.
pub(crate) async fn guard(request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let body = match read_body(&head.headers, body, BODY_BYTES_MAX).await {
        Ok(body) => Bytes::from(body),
        Err((status, message)) => {
            return (status, Json(json!({ "code": "invalid", "message": message })))
                .into_response();
        }
    };
    let exchange = Arc::new(Exchange { body: body.clone(), warnings: OnceLock::new() });
    head.extensions.insert(Arc::clone(&exchange));
    let response = next.run(Request::from_parts(head, Body::from(body))).await;
    match exchange.warnings.get().filter(|warnings| !warnings.is_empty()) {
        None if response.status().is_success() => response,
        warnings => amend(response, warnings).await,
    }
}

/// Reads the body of a request with these headers.
///
/// # Errors
/// A status and a message, when it is longer than `bytes_max` or ends early.
pub async fn read_body(
    headers: &HeaderMap,
    mut body: Body,
    bytes_max: usize,
) -> Result<Vec<u8>, (StatusCode, String)> {
    let waits_for_consent = headers.contains_key(EXPECT);
    let too_large = || {
        let limit = input::size::format(bytes_max as u64);
        (StatusCode::PAYLOAD_TOO_LARGE, format!("the request body is over the limit of {limit}"))
    };
    let worth_reading = if waits_for_consent { bytes_max } else { DISCARDED_BYTES_MAX };
    if body.size_hint().lower() > worth_reading as u64 {
        return Err(too_large());
    }
    let (mut kept, mut size) = (Vec::new(), 0);
    while size <= DISCARDED_BYTES_MAX
        && let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
    {
        let frame = frame.map_err(|error| {
            (StatusCode::BAD_REQUEST, format!("cannot read the request body: {error}"))
        })?;
        let data = frame.into_data().unwrap_or_default();
        size += data.len();
        if size <= bytes_max {
            kept.extend_from_slice(&data);
        }
    }
    if size > bytes_max { Err(too_large()) } else { Ok(kept) }
}

/// Adds the warnings to a reply, and shortens an error's message.
async fn amend(response: Response, warnings: Option<&Vec<String>>) -> Response {
    let (mut head, body) = response.into_parts();
    let Ok(bytes) = axum::body::to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let is_error = !head.status.is_success();
    let shorten = |text: &str| abbreviate(text, MESSAGE_BYTES_MAX).into_owned();
    let body = match serde_json::from_slice::<Map<String, Value>>(&bytes) {
        Ok(mut reply) => {
            if is_error && let Some(Value::String(message)) = reply.get_mut("message") {
                *message = shorten(message);
            }
            reply.extend(warnings.map(|warnings| ("warnings".to_owned(), json!(warnings))));
            Body::from(Value::Object(reply).to_string())
        }
        Err(_) if is_error => Body::from(shorten(&String::from_utf8_lossy(&bytes))),
        Err(_) => Body::from(bytes),
    };
    head.headers.remove(CONTENT_LENGTH);
    Response::from_parts(head, body)
}
