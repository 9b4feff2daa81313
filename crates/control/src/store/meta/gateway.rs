//! etcd's JSON gateway: one document out, one in, at whichever member answers.

use std::io::{BufRead as _, BufReader, Read as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::MetaError;

/// A member that takes no connection, or gives no answer, for so long is left for another. Two of these and
/// a renewal fit into a leader's lease.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The rest of an answer, once it has begun.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest answer taken.
const ANSWER_BYTES_MAX: u64 = 256 << 20;
/// Longest event of a watch taken: what is watched is one short record.
const EVENT_BYTES_MAX: u64 = 1 << 20;
/// gRPC's codes for "somebody may know later": cancelled, deadline exceeded, unavailable.
const AWAY: [i64; 3] = [1, 4, 14];

/// The members of one etcd cluster.
pub(crate) struct Gateway {
    members: Vec<String>,
    /// The one that answered last.
    current: AtomicUsize,
    agent: ureq::Agent,
}

/// An answer, and whether the request may have been carried out before by a member that did not say so.
pub(crate) struct Answer<A> {
    pub body: A,
    pub repeated: bool,
}

/// Why one member did not do it.
enum Failure {
    Away(String),
    Refused(anyhow::Error),
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
    #[serde(default)]
    code: i64,
}

impl Gateway {
    /// `members`: `http://HOST:PORT`, separated by commas.
    pub fn new(members: &str) -> anyhow::Result<Gateway> {
        let members: Vec<String> = members
            .split(',')
            .map(|member| member.trim().trim_end_matches('/').to_owned())
            .filter(|member| !member.is_empty())
            .collect();
        ensure!(!members.is_empty(), "no etcd endpoint given; use http://HOST:PORT,...");
        for member in &members {
            let host = member.strip_prefix("http://").unwrap_or_default();
            ensure!(
                host.contains(':') && !host.contains('/'),
                "`{member}` is not an etcd endpoint; use http://HOST:PORT (TLS is not supported)"
            );
        }
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(ANSWER_TIMEOUT))
            .timeout_recv_body(Some(BODY_TIMEOUT))
            .proxy(None)
            .build();
        let agent = ureq::Agent::new_with_config(config);
        Ok(Gateway { members, current: AtomicUsize::new(0), agent })
    }

    /// Its members, as they were given.
    pub fn members(&self) -> String {
        self.members.join(",")
    }

    /// Asks members in turn until one answers.
    pub fn call<A: DeserializeOwned>(
        &self,
        path: &str,
        body: &Value,
    ) -> Result<Answer<A>, MetaError> {
        let first = self.current.load(Ordering::Relaxed);
        let mut reasons = Vec::new();
        for member in (first..first + self.members.len()).map(|index| index % self.members.len()) {
            match self.ask(&self.members[member], path, body) {
                Ok(body) => {
                    self.current.store(member, Ordering::Relaxed);
                    return Ok(Answer { body, repeated: !reasons.is_empty() });
                }
                Err(Failure::Refused(reason)) => {
                    let reason = reason.context(format!("etcd at {}", self.members[member]));
                    return Err(MetaError::Refused(reason));
                }
                Err(Failure::Away(reason)) => {
                    reasons.push(format!("{}: {reason}", self.members[member]));
                }
            }
        }
        Err(MetaError::Away(format!("etcd does not answer ({})", reasons.join("; "))))
    }

    fn ask<A: DeserializeOwned>(
        &self,
        member: &str,
        path: &str,
        body: &Value,
    ) -> Result<A, Failure> {
        let away = |error: ureq::Error| Failure::Away(error.to_string());
        let mut answer =
            self.agent.post(format!("{member}{path}")).send_json(body).map_err(away)?;
        let text = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_string();
        let text = text.map_err(away)?;
        if answer.status().is_success() {
            let foreign =
                |error| Failure::Refused(anyhow!("the reply to {path} is not from etcd: {error}"));
            return serde_json::from_str(&text).map_err(foreign);
        }
        match serde_json::from_str::<Refusal>(&text) {
            Ok(refusal) if AWAY.contains(&refusal.code) => Err(Failure::Away(refusal.message)),
            Ok(refusal) => Err(Failure::Refused(anyhow!(refusal.message))),
            Err(_) => Err(Failure::Refused(anyhow!(
                "{path} returned {}: this is not etcd 3.4 or newer",
                answer.status()
            ))),
        }
    }

    /// Has a member send documents one a line; returns after the first that `ends` it, or when `patience` is
    /// over.
    pub fn follow(
        &self,
        path: &str,
        body: &Value,
        patience: Duration,
        ends: impl Fn(&Value) -> bool,
    ) -> Result<(), MetaError> {
        let index = self.current.load(Ordering::Relaxed);
        let member = &self.members[index];
        let away = |reason: String| {
            let next = (index + 1) % self.members.len();
            self.current.store(next, Ordering::Relaxed);
            MetaError::Away(format!("etcd at {member} ended a watch: {reason}"))
        };
        let request = self.agent.post(format!("{member}{path}"));
        let request = request.config().timeout_recv_body(Some(patience)).build();
        let answer = request.send_json(body).map_err(|error| away(error.to_string()))?;
        let mut lines = BufReader::new(answer.into_body().into_reader());
        loop {
            let mut line = String::new();
            match lines.by_ref().take(EVENT_BYTES_MAX).read_line(&mut line) {
                Err(error) if is_timeout(&error) => return Ok(()),
                Err(error) => return Err(away(error.to_string())),
                Ok(0) => return Err(away("no more events".to_owned())),
                Ok(_) => match serde_json::from_str(&line) {
                    Ok(event) if ends(&event) => return Ok(()),
                    Ok(_) => {}
                    Err(error) => return Err(away(error.to_string())),
                },
            }
        }
    }
}

fn is_timeout(error: &std::io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<ureq::Error>());
    error.kind() == std::io::ErrorKind::TimedOut || matches!(inner, Some(ureq::Error::Timeout(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_that_can_be_spoken_to_are_taken() {
        let gateway = Gateway::new("http://h1:2379/, http://h2:2379").expect("two");
        assert_eq!(gateway.members(), "http://h1:2379,http://h2:2379");
        for wrong in ["", ",", "h1:2379", "https://h1:2379", "http://h1", "http://h1:1/v3"] {
            assert!(Gateway::new(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn members_that_are_gone_are_named() {
        let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let member = format!("http://{}", port.local_addr().expect("bound"));
        drop(port);
        let gateway = Gateway::new(&member).expect("one");
        let error = gateway.call::<Value>("/v3/kv/range", &Value::Null).err().expect("nobody");
        assert!(matches!(&error, MetaError::Away(reason) if reason.contains(&member)), "{error}");
    }
}
