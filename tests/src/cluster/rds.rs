//! Requests to the RDS API, signed by curl.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// An API server's address, and an access key.
#[derive(Clone, Debug)]
pub struct Rds {
    /// On the loopback interface.
    pub address: String,
    login: String,
}

impl Rds {
    /// `created` is the output of `sixfold access-key create --json`.
    pub fn new(address: &str, created: &str) -> Result<Rds> {
        let key = &created.parse::<Value>()?["access_key"];
        let (id, secret) = key["id"].as_str().zip(key["secret"].as_str()).context("a key")?;
        Ok(Rds { address: address.to_owned(), login: format!("{id}:{secret}") })
    }

    /// Runs an action, which is followed by its parameters as `NAME=VALUE`. Returns the XML, or fails with that of the error.
    pub fn call(&self, request: &str) -> Result<String> {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:rds",
        ]);
        curl.args(["-u", &self.login, &format!("http://{}", self.address)]);
        for word in format!("Action={request}").split_whitespace() {
            curl.args(["--data-urlencode", word]);
        }
        let output = curl.output().context("run curl")?;
        let [answer, error] =
            [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        ensure!(output.status.success(), "{answer}{error}");
        Ok(answer.into_owned())
    }
}
