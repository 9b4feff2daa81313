//! Where log lines go: standard error as text for people, JSON lines when told.
//!
//! `SIXFOLD_LOG` filters (`info` by default; `debug`, `node=trace,info`, …), `SIXFOLD_LOG_FORMAT=json`
//! switches to one JSON object a line, `SIXFOLD_LOG_FILE` appends to a file instead.
//! No caller waits for a line to be written (`log_writer`).

use std::fs::OpenOptions;

use anyhow::Context as _;
use tracing_subscriber::EnvFilter;

use crate::log_writer::{self, LogWriter};

/// Starts logging for a process of this role and name. Later calls change nothing.
///
/// # Errors
/// When the filter does not parse or the file cannot be opened.
pub fn init_logging(role: &str, name: &str) -> anyhow::Result<()> {
    let wanted = std::env::var("SIXFOLD_LOG").unwrap_or_else(|_| "info".to_owned());
    let filter = EnvFilter::try_new(&wanted).with_context(|| {
        format!("SIXFOLD_LOG={wanted} is not a valid filter; try `info` or `node=debug,info`")
    })?;
    // The audit log is not for the filter to turn off.
    let filter = filter.add_directive("audit=info".parse().context("a valid directive")?);
    match std::env::var_os("SIXFOLD_LOG_FILE") {
        None => log_writer::start(std::io::stderr())?,
        Some(path) => {
            // volatile: a log
            let file =
                OpenOptions::new().create(true).append(true).open(&path).with_context(|| {
                    format!(
                        "cannot open the log file {} (SIXFOLD_LOG_FILE)",
                        path.to_string_lossy()
                    )
                })?;
            log_writer::start(file)?;
        }
    }
    let json = std::env::var("SIXFOLD_LOG_FORMAT").is_ok_and(|format| format == "json");
    // The subscriber's own errors would go straight to standard error, which may block.
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| LogWriter)
        .log_internal_errors(false);
    // An earlier subscriber (a test's) stays: both outcomes leave the process with one.
    let started =
        if json { builder.json().flatten_event(true).try_init() } else { builder.try_init() };
    if started.is_ok() {
        tracing::info!(role, name, pid = std::process::id(), "process starts");
    }
    Ok(())
}
