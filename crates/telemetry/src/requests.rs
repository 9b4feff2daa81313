//! What every HTTP API does about bad requests: 413 for an oversized body, a warning for each unknown JSON
//! field, and error messages of bounded length.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::body::{Body, HttpBody as _};
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use input::abbreviate;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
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

/// A JSON request body. Fields that `T` does not know are ignored, so that newer clients keep working, and
/// are listed under `warnings` in the reply, so that a typing error is noticed.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = JsonRejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, JsonRejection> {
        let slot = request.extensions().get::<Warnings>().cloned();
        let Json(Parsed { value, warnings }) = Json::from_request(request, state).await?;
        if let Some(slot) = slot.filter(|_| !warnings.is_empty()) {
            slot.0.get_or_init(|| warnings);
        }
        Ok(JsonBody(value))
    }
}

/// Carries warnings from [`JsonBody`] to [`guard`].
#[derive(Clone, Default)]
struct Warnings(Arc<OnceLock<Vec<String>>>);

struct Parsed<T> {
    value: T,
    warnings: Vec<String>,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut warnings = Vec::new();
        let value = serde_ignored::deserialize(deserializer, |path| {
            if warnings.len() < WARNINGS_MAX {
                let path = path.to_string();
                warnings.push(format!("unknown field `{}` was ignored", abbreviate(&path, 80)));
            }
        })?;
        Ok(Parsed { value, warnings })
    }
}

/// Middleware around every route.
pub(crate) async fn guard(request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let waits_for_consent = head.headers.contains_key(EXPECT);
    let body = match read(body, waits_for_consent).await {
        Ok(body) => body,
        Err((status, message)) => {
            return (status, Json(json!({ "code": "invalid", "message": message })))
                .into_response();
        }
    };
    let warnings = Warnings::default();
    head.extensions.insert(warnings.clone());
    let response = next.run(Request::from_parts(head, Body::from(body))).await;
    match warnings.0.get() {
        None if response.status().is_success() => response,
        warnings => amend(response, warnings).await,
    }
}

async fn read(mut body: Body, waits_for_consent: bool) -> Result<Vec<u8>, (StatusCode, String)> {
    let too_large = || {
        let limit = input::size::format(BODY_BYTES_MAX as u64);
        (StatusCode::PAYLOAD_TOO_LARGE, format!("the request body is over the limit of {limit}"))
    };
    let worth_reading = if waits_for_consent { BODY_BYTES_MAX } else { DISCARDED_BYTES_MAX };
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
        if size <= BODY_BYTES_MAX {
            kept.extend_from_slice(&data);
        }
    }
    if size > BODY_BYTES_MAX { Err(too_large()) } else { Ok(kept) }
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
