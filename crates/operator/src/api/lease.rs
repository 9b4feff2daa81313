//! Elects one operator. Each measures time on its own clock, from when it saw the lease change.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::client::{ANSWER_WITHIN, Kubernetes};
use super::kind::{Kind, text};

const NAME: &str = "sixfold-operator";
const DURATION: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct Lease {
    api: Arc<Kubernetes>,
    namespace: String,
    holder: String,
    /// Another holder's last renewal, and when that was first seen.
    seen: (Value, Instant),
}

impl Lease {
    pub fn new(api: Arc<Kubernetes>, namespace: &str, holder: &str) -> Lease {
        Lease {
            api,
            namespace: namespace.to_owned(),
            holder: holder.to_owned(),
            seen: (Value::Null, Instant::now()),
        }
    }

    pub fn acquire(&mut self, mut meanwhile: impl FnMut()) {
        tracing::info!("waiting for the lease");
        while !self.renew() {
            meanwhile();
            std::thread::sleep(LOOK_EVERY);
        }
        tracing::info!("this operator leads");
    }

    /// Returns when the process must exit: on a signal, or with an error before the lease could pass to another.
    pub fn hold(mut self) -> Result<()> {
        let mut renewed = Instant::now();
        let mut attempt: Option<std::thread::JoinHandle<Option<Instant>>> = None;
        while system::signals::requests() == 0 || attempt.is_some() {
            ensure!(
                renewed.elapsed() < DURATION - ANSWER_WITHIN,
                "cannot renew the lease {NAME}; databases keep running"
            );
            if let Some(done) = attempt.take_if(|attempt| attempt.is_finished()) {
                renewed = done.join().ok().flatten().unwrap_or(renewed);
            } else if attempt.is_none() && renewed.elapsed() > RENEW_EVERY {
                let (mut lease, begun) = (self.clone(), Instant::now());
                attempt = Some(
                    std::thread::Builder::new().spawn(move || lease.renew().then_some(begun))?,
                );
            }
            std::thread::sleep(LOOK_EVERY / 5);
        }
        self.pass_to("").map(drop)
    }

    fn renew(&mut self) -> bool {
        let outcome = self.pass_to(&self.holder.clone());
        outcome
            .inspect_err(|error| tracing::warn!(%error, "cannot update the lease"))
            .unwrap_or(false)
    }

    /// Returns false if another operator holds it.
    fn pass_to(&mut self, next: &str) -> Result<bool> {
        let lease = json!({
            "metadata": { "name": NAME },
            "spec": {
                "holderIdentity": next,
                "leaseDurationSeconds": DURATION.as_secs(),
                "renewTime": humantime::format_rfc3339_micros(SystemTime::now()).to_string(),
            },
        });
        let Some(found) = self.api.get(Kind::Lease, &self.namespace, NAME)? else {
            return self.api.create(Kind::Lease, &self.namespace, lease, false).map(|_| true);
        };
        let spec = &found.data["spec"];
        if self.seen.0 != *spec {
            self.seen = (spec.clone(), Instant::now());
        }
        if !["", &self.holder].contains(&text(&spec["holderIdentity"]))
            && self.seen.1.elapsed() < DURATION
        {
            return Ok(false);
        }
        self.api.update(Kind::Lease, &found, lease).map(|()| true)
    }
}
