//! PostgreSQL's side of the `insight` crate: samples from the background worker, and the log files.

mod statement_text;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use insight::{COMMIT_QUORUM, CPU, Sample, Sampler, Session};
use seam::sample::{DATABASE, SERVER, SESSION};
use telemetry::Metrics;

use crate::server::worker::Worker;

/// Starts sampling the instance in this directory; returns the routes that serve the result.
pub(crate) fn start(dir: &Path, metrics: &Metrics) -> anyhow::Result<axum::Router> {
    let worker = Worker::new(dir);
    let sample = move || Ok(with_clients(with_idle_holders(decode(&worker.sample()?))));
    let sampler = Sampler::start(dir, metrics, sample)?;
    Ok(insight::routes(sampler, dir, log_files))
}

/// Reads the records that are whole.
fn decode(bytes: &[u8]) -> Sample {
    let (text, mut sample) = (String::from_utf8_lossy(bytes), Sample::default());
    let fields: Vec<&str> = text.split('\0').collect();
    // A statement is in its database's encoding.
    let raw: Vec<&[u8]> = bytes.split(|byte| *byte == 0).collect();
    let (mut rest, number) =
        (&fields[..fields.len() - 1], |field: &str| field.parse::<u64>().unwrap_or(0));
    loop {
        rest = match rest {
            [SERVER, postmaster, clients, limit, age, rest @ ..] => {
                sample.processes.extend(postmaster.parse::<u32>());
                (sample.connections, sample.connections_max) = (number(clients), number(limit));
                sample.transaction_id_age = Some(number(age));
                rest
            }
            [DATABASE, id, hits, reads, rest @ ..] => {
                sample.buffers.insert(number(id), [number(hits), number(reads)]);
                rest
            }
            [SESSION, pid, is_running, microseconds, class, name, blockers, _, rest @ ..] => {
                let statement = raw[raw.len() - rest.len() - 2];
                sample.sessions.push(Session {
                    id: number(pid),
                    client: String::new(),
                    wait: (*is_running == "1").then(|| wait(class, name)),
                    statement: statement_text::read(statement),
                    seconds: (number(microseconds) / 1000) as f64 / 1e3,
                    blocked_by: blockers.split_whitespace().map(number).collect(),
                });
                rest
            }
            _ => return sample,
        };
    }
}

fn wait(class: &str, name: &str) -> String {
    match (class, name) {
        ("", _) => CPU.to_owned(),
        // One backend syncs for a group of commits, and the others wait for its lock.
        ("IO", "WALSync" | "WalSync") | ("LWLock", "WALWrite") => COMMIT_QUORUM.to_owned(),
        _ => format!("{class}:{name}"),
    }
}

/// The worker leaves out sessions that have no transaction, but such a session can still hold an advisory lock.
fn with_idle_holders(mut sample: Sample) -> Sample {
    let waiting = sample.sessions.iter().filter(|it| it.wait.as_deref() == Some("Lock:advisory"));
    let mut holders = BTreeSet::from_iter(waiting.flat_map(|session| session.blocked_by.clone()));
    // Zero stands for a prepared transaction.
    holders.retain(|id| *id != 0 && sample.sessions.iter().all(|session| session.id != *id));
    sample.sessions.extend(holders.into_iter().map(|id| Session {
        id,
        client: String::new(),
        wait: None,
        statement: statement_text::read(b""),
        seconds: 0.0,
        blocked_by: Vec::new(),
    }));
    sample
}

/// A process's title has the names that the worker could not look up without the catalogs.
fn with_clients(mut sample: Sample) -> Sample {
    let holders: BTreeSet<u64> =
        sample.sessions.iter().flat_map(|session| session.blocked_by.clone()).collect();
    for session in &mut sample.sessions {
        if holders.contains(&session.id) || !session.blocked_by.is_empty() {
            let title = fs::read(format!("/proc/{}/cmdline", session.id)).unwrap_or_default();
            let title = String::from_utf8_lossy(&title);
            let client = title.split_inclusive([')', ']', '\0']).next().unwrap_or_default();
            client
                .trim_start_matches("postgres: ")
                .trim_end_matches(['\0', ' '])
                .clone_into(&mut session.client);
        }
    }
    sample
}

/// The server's standard error, and what `logging_collector` writes to its default directory.
fn log_files(dir: &Path) -> Vec<(String, PathBuf)> {
    let collected = fs::read_dir(dir.join("pgdata/log")).into_iter().flatten().flatten();
    let collected =
        collected.map(|entry| (format!("log/{}", entry.file_name().display()), entry.path()));
    let own =
        ["postgres.log", "postgres.log.1"].map(|name| (format!("error/{name}"), dir.join(name)));
    own.into_iter().chain(collected).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_that_is_cut_off_has_its_whole_records() {
        let whole =
            "server|7|2|100|5|session|8|1|1500000|LWLock|WALWrite|9 0 |commit|".replace('|', "\0");
        assert!((0..whole.len()).all(|end| decode(&whole.as_bytes()[..end]).sessions.is_empty()));
        let session = decode(whole.as_bytes()).sessions.remove(0);
        assert_eq!(session.statement.text(), "commit");
        assert_eq!(
            (session.wait.as_deref(), session.blocked_by),
            (Some(COMMIT_QUORUM), vec![9, 0])
        );
    }
}
