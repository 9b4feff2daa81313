//! Trims and checks credentials, wherever they come from, before they go into a header or a URL (rule B260). Pure.
//! An error names the value and never quotes it.

use serde::Deserialize;

/// Longest value taken. Escaped for a URL, it still fits into one.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// Temporary credentials from a server.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Granted {
    pub access_key_id: String,
    pub secret_access_key: String,
    #[serde(alias = "SessionToken")]
    pub token: String,
    pub expiration: String,
}

#[derive(Deserialize)]
struct StsResponse {
    #[serde(rename = "AssumeRoleWithWebIdentityResult")]
    result: StsResult,
}

#[derive(Deserialize)]
struct StsResult {
    #[serde(rename = "Credentials")]
    credentials: Granted,
}

/// Without the white space and the byte order mark that editors and `echo` add.
pub(super) fn trim(value: &str) -> &str {
    value.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// For any setting.
pub(super) fn check_line(name: &str, value: &str) -> Result<(), String> {
    if value.contains(char::is_control) {
        return Err(format!("{name} contains a control character"));
    }
    if value.len() > VALUE_BYTES_MAX {
        return Err(format!("{name} is longer than {VALUE_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// A key or a token as it is sent.
pub(super) fn clean(name: &str, value: &str) -> Result<String, String> {
    let value = trim(value);
    check_line(name, value)?;
    if value.is_empty() {
        return Err(format!("{name} is empty"));
    }
    if !value.is_ascii() {
        return Err(format!("{name} contains a character that is not ASCII"));
    }
    Ok(value.to_owned())
}

impl Granted {
    /// The answer of a container's agent or of the instance metadata service.
    pub fn from_json(body: &[u8]) -> Result<Granted, String> {
        Granted::checked(serde_json::from_slice(body).ok())
    }

    /// The answer to `AssumeRoleWithWebIdentity`.
    pub fn from_sts(body: &[u8]) -> Result<Granted, String> {
        let response: Option<StsResponse> = quick_xml::de::from_reader(body).ok();
        Granted::checked(response.map(|response| response.result.credentials))
    }

    /// Without the parser's message, which may quote a secret.
    fn checked(parsed: Option<Granted>) -> Result<Granted, String> {
        let granted = parsed.ok_or("the answer has no credentials")?;
        Ok(Granted {
            access_key_id: clean("the answer's AccessKeyId", &granted.access_key_id)?,
            secret_access_key: clean("the answer's SecretAccessKey", &granted.secret_access_key)?,
            token: clean("the answer's session token", &granted.token)?,
            expiration: granted.expiration,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::bucket::seeded())]

        #[test]
        fn a_granted_token_fits_into_a_header_or_is_refused_unquoted(
            before in "(?s).{0,2}", after in "[\\x00-\\x7f\u{feff}]{0,2}",
        ) {
            let answer = serde_json::json!({
                "AccessKeyId": " a\n", "SecretAccessKey": "b", "Token": format!("{before}hunter2{after}"), "Expiration": ""
            });
            match Granted::from_json(answer.to_string().as_bytes()) {
                Ok(granted) => {
                    prop_assert_eq!(granted.access_key_id, "a");
                    let header = ureq::http::HeaderValue::from_str(&granted.token);
                    prop_assert!(header.is_ok_and(|header| header.to_str().is_ok()));
                }
                Err(error) => prop_assert!(error.contains("session token") && !error.contains("hunter2")),
            }
        }
    }
}
