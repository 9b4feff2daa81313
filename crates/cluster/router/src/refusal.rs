//! Why a client's connection ends, and what it is told: what happened, and what to do.

use std::time::Duration;

use pgwire::messages::fatal;
use pgwire::startup::Malformed;

/// Pause between a last error and the close: some clients drop an error that arrives together with it.
pub(crate) const LAST_WORD: Duration = Duration::from_millis(50);

/// A connection that ends otherwise than by its client's or server's wish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The first packets are not in order.
    Malformed(Malformed),
    /// They did not come in time.
    Slow,
    /// The client went away before it had a server.
    Gone,
    /// No server took it in time.
    NoServer {
        /// Whether the writer was wanted.
        writer: bool,
        /// What the last one tried did.
        trouble: String,
    },
    /// Too many wait already.
    Crowded,
    /// The router has as many clients as it may.
    Full,
    /// The server ended the session without a word.
    Lost,
    /// Another server writes now.
    Moved,
    /// Neither the writer nor the control plane answers, so another server may write by now.
    Silent,
    /// The router ends.
    Stopping,
    /// One of the last four, where no message may begin.
    Unspoken,
}

impl From<Malformed> for Refusal {
    fn from(why: Malformed) -> Refusal {
        Refusal::Malformed(why)
    }
}

const AGAIN: &str = "Reconnect and retry the transaction. If COMMIT was in progress, first check whether it succeeded.";

impl Refusal {
    /// The last message to the client.
    pub fn to_client(&self) -> Option<Vec<u8>> {
        let message = match self {
            Refusal::Malformed(why) => fatal(why.sqlstate(), &why.to_string(), ""),
            Refusal::Slow => fatal("08P01", "timed out waiting for the startup packet", ""),
            Refusal::NoServer { writer, trouble } => {
                let who = if *writer {
                    "no writer is available"
                } else {
                    "no healthy reader is available"
                };
                let trouble = if trouble.is_empty() { "" } else { &format!(" ({trouble})") };
                let hint = "Retry in a few seconds. If the error persists, check `sixfold status`.";
                fatal("57P03", &format!("{who}{trouble}"), hint)
            }
            Refusal::Crowded => {
                let message = "too many connections are waiting for an instance";
                fatal(
                    "57P03",
                    message,
                    "Retry in a few seconds, or raise the router's --hold-limit.",
                )
            }
            Refusal::Full => fatal(
                "53300",
                "too many connections to this router",
                "Use another router, or raise this one's --max-connections or its limit on open files.",
            ),
            Refusal::Lost => fatal(
                "57P01",
                "terminating connection because the database instance went away",
                AGAIN,
            ),
            Refusal::Moved => {
                fatal("57P01", "terminating connection due to failover to another instance", AGAIN)
            }
            Refusal::Silent => fatal(
                "57P01",
                "terminating connection because neither the database instance nor the control plane answers",
                AGAIN,
            ),
            Refusal::Stopping => {
                fatal("57P01", "terminating connection because the router is shutting down", AGAIN)
            }
            Refusal::Gone | Refusal::Unspoken => return None,
        };
        Some(message)
    }
}
