//! The background thread: flushes, merges, recycles and drops for the store.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::Context as _;

use crate::net::channels::{LOG_LOOP, Mail, Post};
use crate::shared::Shared;

/// Rest when there is nothing to do.
const REST: Duration = Duration::from_millis(250);
/// Rest after a damaged file or a full disk stopped a unit of work.
const REST_AFTER_ERROR: Duration = Duration::from_secs(5);
/// Weight of threads that scrub and copy: about a tenth of what a foreground thread gets of a core that both want.
/// At 19 it would be a seventieth, and on a busy machine mends stand still for minutes.
const NICE: i32 = 10;
/// This thread keeps its weight, since writers may be waiting for it. Instead, while the node has clients, work that is
/// not urgent rests for so many times as long as it has had to queue for a core, within a limit (rule N16).
const RESTS_PER_WAIT: u32 = 20;
const REST_FOR_CLIENTS_MAX: Duration = Duration::from_millis(500);

/// Works until the node stops; with `hold`, only drops. An error is returned only when the store is
/// stopped for good.
pub(crate) fn run(shared: &Arc<Shared>, post: &Post, hold: bool) -> anyhow::Result<()> {
    shared.background_is(thread::current());
    let mut said = None;
    while !shared.stopping() {
        let (served, queued) = (requests_served(shared), time_queued());
        let worked = match shared.next_to_drop() {
            Some(segment) => shared.store.drop_segment(segment).map(|()| {
                shared.dropped(segment);
                // Should the letter be lost, whoever waits for it asks again.
                post.post(LOG_LOOP, Mail::Dropped(segment));
                true
            }),
            None if hold => Ok(false),
            None => shared.store.background(),
        };
        let rest = match worked {
            Ok(true) if shared.store.is_urgent() || requests_served(shared) == served => continue,
            Ok(true) => {
                (time_queued().saturating_sub(queued) * RESTS_PER_WAIT).min(REST_FOR_CLIENTS_MAX)
            }
            Ok(false) => REST,
            Err(error) if shared.store.poisoned().is_some() => {
                return Err(error).context("storage maintenance");
            }
            Err(error) => {
                let why = Some(error.to_string());
                if said != why {
                    tracing::warn!(%error, "storage maintenance failed; will retry");
                }
                said = why;
                REST_AFTER_ERROR
            }
        };
        thread::park_timeout(rest);
    }
    Ok(())
}

fn requests_served(shared: &Shared) -> u64 {
    shared.metrics.syncs.get() + shared.metrics.pages.get()
}

/// How long this thread has waited for a core so far; zero where the kernel does not say.
fn time_queued() -> Duration {
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(figures.split(' ').nth(1).and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// Best effort: without it the work is done all the same, only less politely.
pub(crate) fn yield_to_everybody() {
    let thread = rustix::thread::gettid();
    if let Err(error) = rustix::process::setpriority_process(Some(thread), NICE) {
        tracing::debug!(%error, "cannot lower a background thread's priority");
    }
}
