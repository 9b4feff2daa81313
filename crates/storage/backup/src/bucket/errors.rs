//! Why a request to S3 failed, whether repeating it may help, and how to say that in one line (rule B37).

use std::error::Error;
use std::fmt;

use super::refusal::Refusal;

/// A request that has failed for good.
#[derive(Debug)]
pub(super) struct Failure {
    /// Without the rest of the URL, which may hold a token.
    pub server: String,
    /// Whether it asked for credentials, and not for something in the bucket.
    pub is_for_credentials: bool,
    pub cause: Cause,
}

#[derive(Debug)]
pub(super) enum Cause {
    Refused(Refusal),
    TimedOut,
    /// The connection could not be made, or broke.
    Network(String),
}

impl Cause {
    /// Whether the same request may succeed later.
    pub fn may_pass(&self) -> bool {
        match self {
            Cause::Refused(refusal) => refusal.may_pass(),
            Cause::TimedOut | Cause::Network(_) => true,
        }
    }
}

impl Failure {
    /// The one behind an error of the S3 client, if it came from a request.
    pub fn behind(error: &object_store::Error) -> Option<&Failure> {
        let mut chain = std::iter::successors(error.source(), |&error| error.source());
        chain.find_map(|error| error.downcast_ref())
    }

    /// The bucket's answer, if there was one.
    pub fn refusal(&self) -> Option<&Refusal> {
        match &self.cause {
            Cause::Refused(refusal) if !self.is_for_credentials => Some(refusal),
            _ => None,
        }
    }
}

impl Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = &self.server;
        if self.is_for_credentials {
            f.write_str("cannot get credentials: ")?;
        }
        match (&self.cause, self.refusal().and_then(Refusal::advice)) {
            (Cause::Refused(refusal), Some(advice)) => write!(f, "{advice} ({refusal})"),
            (Cause::Refused(refusal), None) => write!(f, "{server} answered {refusal}"),
            (Cause::TimedOut, _) => write!(f, "{server} does not answer"),
            (Cause::Network(why), _) if why.contains("certificate") => write!(
                f,
                "cannot trust {server} ({why}); if it has a private authority, set AWS_CA_BUNDLE"
            ),
            (Cause::Network(why), _) => write!(f, "cannot reach {server} ({why})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(status: u16, body: &str, is_for_credentials: bool) -> String {
        let cause = Cause::Refused(Refusal::parse(status, None, body.as_bytes()));
        Failure { server: "s3".to_owned(), is_for_credentials, cause }.to_string()
    }

    #[test]
    fn an_answer_becomes_one_line_without_the_token_in_it() {
        let expired = "<?xml version=\"1.0\"?>\n<Error><Code>ExpiredToken</Code><Message>It has\nexpired.</Message>\
                       <Token-0>hunter2</Token-0></Error>";
        let line = said(400, expired, false);
        assert!(line.starts_with("the credentials have expired"), "{line}");
        assert!(line.ends_with("(HTTP 400 ExpiredToken: It has expired)"), "{line}");

        let region =
            "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>";
        assert!(said(400, region, false).starts_with("the bucket is in region eu-west-1;"));
        let sts = "<ErrorResponse><Error><Code>AccessDenied</Code><Message>No</Message></Error></ErrorResponse>";
        assert_eq!(
            said(403, sts, true),
            "cannot get credentials: s3 answered HTTP 403 AccessDenied: No"
        );
        for page in ["", "{}", "<html><body><h1>Not found<br></body>", &"<a>".repeat(100_000)] {
            assert!(said(404, page, false).starts_with("the answer is not one of S3's"));
        }
    }
}
