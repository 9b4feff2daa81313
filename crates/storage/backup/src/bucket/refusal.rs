//! The error documents of S3 and STS, and what to do about each (rule B37). Pure.

use std::fmt;

use quick_xml::events::Event;
use serde::Deserialize;

/// Longest text from a server that is shown.
const QUOTED_MAX: usize = 300;

/// The codes that AWS's SDKs retry whatever the status: throttling, timeouts, damage on the way, and STS's failure to
/// reach an identity provider. Then further passing errors of S3.
const PASSING: [&str; 22] = [
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "LimitExceededException",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
    "RequestTimeout",
    "RequestTimeoutException",
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "ServiceUnavailable",
];

/// An answer that is no success. The rest of its body is dropped, because S3 repeats an expired token there.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Refusal {
    #[serde(skip)]
    pub status: u16,
    pub code: String,
    message: String,
    /// The bucket's, if the request named another.
    region: Option<String>,
    /// STS puts the fields one level down.
    error: Option<Box<Detail>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Detail {
    code: String,
    message: String,
}

/// What the S3 library does not check of a listing.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListingEnd {
    is_truncated: String,
    next_continuation_token: String,
}

/// The name of a document's first element. `None` if it does not begin like XML.
fn root_name(body: &[u8]) -> Option<Vec<u8>> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii_start();
    let mut reader = quick_xml::Reader::from_reader(body.starts_with(b"<").then_some(body)?);
    loop {
        match reader.read_event().ok()? {
            Event::Start(root) | Event::Empty(root) => {
                return Some(root.local_name().as_ref().into());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// A server's text on one line, of bounded length.
pub(super) fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    words.join(" ").chars().take(QUOTED_MAX).collect()
}

impl Refusal {
    /// `region` is from the header `x-amz-bucket-region`.
    pub fn parse(status: u16, region: Option<&str>, body: &[u8]) -> Refusal {
        let mut parsed: Refusal = quick_xml::de::from_reader(body).unwrap_or_default();
        if let Some(detail) = parsed.error {
            (parsed.code, parsed.message) = (detail.code, detail.message);
        }
        Refusal {
            status,
            code: one_line(&parsed.code),
            message: one_line(&parsed.message),
            region: region.or(parsed.region.as_deref()).map(one_line),
            error: None,
        }
    }

    /// What is wrong with an answer that has status 200. S3 may fail after it has sent the status, and a proxy may answer
    /// with a page of its own. The library would read either as an empty folder. No object of a backup is XML.
    pub fn despite_success(is_listing: bool, body: &[u8]) -> Option<Refusal> {
        let root = root_name(body).unwrap_or_default();
        if root == b"Error" {
            return Some(Refusal::parse(200, None, body));
        }
        let is_complete = |end: ListingEnd| {
            !end.is_truncated.trim().eq_ignore_ascii_case("true")
                || !end.next_continuation_token.is_empty()
        };
        let is_root_right =
            [&b"ListBucket"[..], b"ListObjects"].iter().any(|name| root.starts_with(name));
        if !is_listing || (is_root_right && quick_xml::de::from_reader(body).is_ok_and(is_complete))
        {
            return None;
        }
        Some(Refusal {
            status: 200,
            message: "the answer is not a complete listing".to_owned(),
            ..Refusal::default()
        })
    }

    /// Another 404 may come from a missing bucket, or from a load balancer.
    pub fn is_absent(&self) -> bool {
        self.status == 404 && self.code == "NoSuchKey"
    }

    pub fn is_expired(&self) -> bool {
        ["ExpiredToken", "TokenRefreshRequired"].contains(&self.code.as_str())
    }

    pub fn is_archived(&self) -> bool {
        self.code == "InvalidObjectState"
    }

    /// As a store answers a PUT to a bucket with Object Lock. Amazon's code is a general one, so the header's name decides.
    pub fn wants_checksum(&self) -> bool {
        let names_header =
            ["Content-MD5", "x-amz-checksum"].iter().any(|name| self.message.contains(name));
        self.status == 400
            && (self.code == "MissingContentMD5" || (self.code == "InvalidRequest" && names_header))
    }

    pub fn may_pass(&self) -> bool {
        // S3 passes on the errors of a bucket's key with this prefix.
        let code = self.code.strip_prefix("KMS.").unwrap_or(&self.code);
        matches!(self.status, 200 | 408 | 429 | 500 | 502..=504 | 509 | 520..)
            || PASSING.contains(&code)
    }

    pub fn advice(&self) -> Option<String> {
        let advice = match (self.code.as_str(), &self.region) {
            _ if self.is_expired() => {
                "the credentials have expired; give new ones to `sixfold backup enable`, or use a kind that is renewed"
            }
            _ if self.is_archived() => {
                "the object is in an archive storage class; restore it there and copy it back to a class that can be read at once"
            }
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => {
                "the store rejected the credentials; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
            ("InvalidToken" | "InvalidTokenId", _) => {
                "the store rejected the credentials; AWS_SESSION_TOKEN is wrong or has expired"
            }
            ("AccessDenied", _) => {
                "the credentials lack permission; they need s3:GetObject, s3:PutObject, s3:DeleteObject and s3:ListBucket there"
            }
            ("NoSuchBucket", _) => "the bucket does not exist; create it first",
            ("RequestTimeTooSkewed", _) => "this host's clock differs from the store's; set it",
            (
                "PermanentRedirect"
                | "AuthorizationHeaderMalformed"
                | "IllegalLocationConstraintException",
                Some(region),
            ) => return Some(format!("the bucket is in region {region}; set AWS_REGION to that")),
            _ if (300..400).contains(&self.status) => {
                "the store points to another address; check AWS_REGION and AWS_ENDPOINT_URL"
            }
            ("", _) if self.status == 200 => {
                "check AWS_ENDPOINT_URL, and any proxy in front of the store"
            }
            _ if self.may_pass() => "the store is overloaded or down",
            ("", _) => "the answer is not one of S3's; check AWS_ENDPOINT_URL",
            _ => return None,
        };
        Some(advice.to_owned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HTTP {}", self.status)?;
        if !self.code.is_empty() {
            write!(f, " {}", self.code)?;
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message.trim_end_matches('.'))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_missing_key_is_an_absent_object() {
        let is_absent = |body: &str| Refusal::parse(404, None, body.as_bytes()).is_absent();
        assert!(is_absent("<Error><Code>NoSuchKey</Code></Error>"));
        assert!(!is_absent("<Error><Code>NoSuchBucket</Code></Error>"));
        assert!(!is_absent("404 page not found"));
    }

    #[test]
    fn a_code_can_make_a_client_error_pass() {
        let may_pass = |status, code: &str| {
            let body = format!("<Error><Code>{code}</Code></Error>");
            Refusal::parse(status, None, body.as_bytes()).may_pass()
        };
        for code in ["ThrottlingException", "KMS.ThrottlingException", "SlowDown", "BadDigest"] {
            assert!(may_pass(400, code), "{code}");
        }
        assert!(may_pass(509, "") && !may_pass(501, "NotImplemented"));
        assert!(!may_pass(400, "KMS.DisabledException") && !may_pass(403, "AccessDenied"));
    }

    proptest! {
        #![proptest_config(crate::bucket::seeded())]

        #[test]
        fn a_listing_is_accepted_only_whole(key in "[a-c&<é/]{1,9}", cut in any::<prop::sample::Index>()) {
            let key = quick_xml::escape::escape(key);
            let listing = format!(
                "<?xml version='1.0'?>\n<ListBucketResult xmlns='s3'><IsTruncated>true</IsTruncated>\
                 <NextContinuationToken>{key}</NextContinuationToken><Contents><Key>{key}</Key></Contents></ListBucketResult>"
            );
            let listing = listing.as_bytes();
            prop_assert!(Refusal::despite_success(true, listing).is_none());
            prop_assert!(Refusal::despite_success(true, &listing[..cut.index(listing.len())]).is_some());
        }

        #[test]
        fn any_part_of_a_document_becomes_one_short_line(message in "(?s).{0,500}", cut in 0..3000usize) {
            let message = quick_xml::escape::escape(message);
            let body = format!("<Error><Code>SlowDown</Code><Message>{message}</Message><Token-0>hunter2</Token-0></Error>");
            let line = Refusal::parse(503, None, &body.as_bytes()[..cut.min(body.len())]).to_string();
            prop_assert!(!line.contains(char::is_control) && !line.contains("hunter2"), "{line}");
            prop_assert!(line.chars().count() <= QUOTED_MAX + 20);
            prop_assert_eq!(line.starts_with("HTTP 503 SlowDown"), cut >= body.len());
        }
    }
}
