//! Starts a development cluster's server of the RDS API and the console.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::ensure;
use system::{say, signals};

use crate::directory::names::API;
use crate::members::api::{key, url};
use crate::supervisor::parent::Supervisor;

const LISTENS_WITHIN: Duration = Duration::from_secs(60);

/// Starts the server and prints the console's address. The database works without it, so a failure is a warning.
pub(crate) fn start(supervisor: &mut Supervisor) {
    if supervisor.saved.api_member().is_some() {
        say(&match console_link(supervisor) {
            Ok(link) => format!("console: {link}"),
            Err(error) => format!("warning: the console is not ready: {error:#}"),
        });
    }
}

/// The link signs its holder in, unless the cluster is secure.
fn console_link(supervisor: &mut Supervisor) -> anyhow::Result<String> {
    supervisor.start(API)?;
    let begun = Instant::now();
    while TcpStream::connect(supervisor.saved.address(API)).is_err() {
        let is_starting = supervisor.end_of(API).is_none() && begun.elapsed() < LISTENS_WITHIN;
        ensure!(
            is_starting && signals::requests() == 0,
            "see {}",
            supervisor.layout.log(API).display()
        );
        supervisor.turn()?;
    }
    let saved = &supervisor.saved;
    Ok(match saved.secure {
        true => format!("{}/", url(saved)),
        false => format!("{}/#token={}", url(saved), console::session::token(&key(saved)?)),
    })
}
