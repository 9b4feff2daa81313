//! Checks AWS Signature Version 4 in the `Authorization` header (rule A1).

use std::time::Duration;

use chrono::NaiveDateTime;
use input::abbreviate;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};

use super::error::{Error, Result, require};
use super::params::pairs;
use crate::Time;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SERVICE: &str = "rds";
const TERMINATOR: &str = "aws4_request";
/// How far a request's time may be from the server's.
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// An HTTP request for the path `/`.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// `GET` or `POST`.
    pub method: &'a str,
    /// The query string, still encoded.
    pub query: &'a str,
    /// Names in lower case, and values, in order.
    pub headers: &'a [(String, String)],
    /// The body.
    pub body: &'a [u8],
}

impl Request<'_> {
    fn values<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s str> {
        self.headers.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }
}

/// A signature whose form, scope and time are in order. Only [`Claim::verify`] shows that it is genuine.
#[derive(Debug)]
pub struct Claim {
    /// The access key that is said to have made it.
    pub key_id: String,
    scope: String,
    text_to_sign: String,
    signature: Vec<u8>,
}

impl Claim {
    /// Reads the signature of a request to `region`.
    ///
    /// # Errors
    /// When it is missing or malformed, is for another region or service, or is too far from `now`.
    pub fn read(request: &Request<'_>, region: &str, now: Time) -> Result<Claim> {
        let header = request.values("authorization").next().ok_or_else(|| {
            let message = "the request has no Authorization header; sign it with an access key from `sixfold access-key create`";
            Error::new("MissingAuthenticationToken", message)
        })?;
        let fields = header.strip_prefix(ALGORITHM);
        let fields = fields.ok_or_else(|| incomplete(&format!("the algorithm {ALGORITHM}")))?;
        let field = |name: &str| {
            let mut all = fields.split(',').filter_map(|field| field.trim().split_once('='));
            all.find(|(own, _)| *own == name).map(|of| of.1).ok_or_else(|| incomplete(name))
        };
        let (key_id, scope) = field("Credential")?.split_once('/').unwrap_or_default();
        let signature =
            unhex(field("Signature")?).ok_or_else(|| incomplete("a hexadecimal Signature"))?;
        let signed = field("SignedHeaders")?;
        for name in ["host", "x-amz-date"] {
            let is_signed = signed.split(';').any(|own| own == name);
            require(is_signed, || incomplete(&format!("{name} among its SignedHeaders")))?;
        }
        let date = request.values("x-amz-date").next().unwrap_or_default();
        check_time(date, now)?;
        check_scope(scope, date, region)?;
        let canonical = sha256(canonical_request(request, signed)?.as_bytes());
        let text_to_sign = format!("{ALGORITHM}\n{date}\n{scope}\n{canonical}");
        Ok(Claim { key_id: key_id.to_owned(), scope: scope.to_owned(), text_to_sign, signature })
    }

    /// Checks, in constant time, that the holder of this secret made the signature.
    ///
    /// # Errors
    /// When it was another secret or another request.
    pub fn verify(&self, secret: &str) -> Result<()> {
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let derive =
            |parent: hmac::Key, part: &str| key(hmac::sign(&parent, part.as_bytes()).as_ref());
        let signing = self.scope.split('/').fold(key(format!("AWS4{secret}").as_bytes()), derive);
        hmac::verify(&signing, self.text_to_sign.as_bytes(), &self.signature).map_err(|_| {
            mismatch("the signature does not match the request; check the secret access key, and that no proxy changes the Host header".into())
        })
    }
}

fn incomplete(missing: &str) -> Error {
    Error::new("IncompleteSignature", format!("the request's signature needs {missing}"))
}

fn mismatch(message: String) -> Error {
    Error::new("SignatureDoesNotMatch", message)
}

fn check_time(date: &str, now: Time) -> Result<()> {
    let time = NaiveDateTime::parse_from_str(date, "%Y%m%dT%H%M%SZ")
        .map_err(|_| incomplete("an X-Amz-Date such as 20260301T140230Z"))?;
    let time = Time(time.and_utc().timestamp_micros());
    // The SDKs recognise these openings, and correct their clocks.
    let problem = if time < now { "Signature expired" } else { "Signature not yet current" };
    require((now.minus(SKEW_MAX)..=now.plus(SKEW_MAX)).contains(&time), || {
        mismatch(format!(
            "{problem}: {date} is more than 15 minutes from the server's time, {now}; check the clocks"
        ))
    })
}

fn check_scope(scope: &str, date: &str, region: &str) -> Result<()> {
    let [day, own_region, service, TERMINATOR] = scope.split('/').collect::<Vec<_>>()[..] else {
        return Err(incomplete("a Credential of the form KEY/DATE/REGION/rds/aws4_request"));
    };
    require(date.get(..8) == Some(day), || {
        mismatch("the credential's date is not that of X-Amz-Date".into())
    })?;
    require(service == SERVICE, || {
        mismatch(format!("this endpoint serves only rds, not {}", abbreviate(service, 40)))
    })?;
    require(own_region == region, || {
        let given = abbreviate(own_region, 40);
        mismatch(format!(
            "this endpoint serves region {region}, not {given}; set AWS_REGION={region}"
        ))
    })
}

fn canonical_request(request: &Request<'_>, signed: &str) -> Result<String> {
    let encode = |text: &str| utf8_percent_encode(text, ENCODED).to_string();
    let query = pairs(request.query.as_bytes())?;
    let mut query: Vec<_> =
        query.iter().map(|(name, value)| (encode(name), encode(value))).collect();
    query.sort();
    let query: Vec<String> = query.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let names: Vec<&str> = signed.split(';').collect();
    // Repeating a name would multiply the work.
    require(names.is_sorted_by(|a, b| a < b), || incomplete("sorted SignedHeaders"))?;
    let mut headers = String::new();
    for name in names {
        let trim = |value: &str| value.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let values: Vec<String> = request.values(name).map(trim).collect();
        headers.extend([name, ":", &values.join(","), "\n"]);
    }
    let (method, query, body) = (request.method, query.join("&"), sha256(request.body));
    Ok(format!("{method}\n/\n{query}\n{headers}\n{signed}\n{body}"))
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Bytes as lower-case hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// The inverse of [`hex`].
#[must_use]
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from((digit(pair.first()?)? << 4) | digit(pair.get(1)?)?).ok();
    text.as_bytes().chunks(2).map(byte).collect()
}
