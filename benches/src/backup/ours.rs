//! Sixfold with its built-in backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::store::{BUCKET, Store, bytes_below};
use super::{SAMPLE_EVERY, Subject, first_query, free_port, wait_until};
use crate::report::median;
use crate::sixfold::Sixfold;
use crate::system::{System, connect};

const PREFIX: &str = "sixfold";
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// Longer than the pause in writes after which an archiver takes a new image.
const SETTLES_WITHIN: Duration = Duration::from_secs(14);

pub struct Ours {
    cluster: Sixfold,
    objects: PathBuf,
    is_archiving: bool,
}

fn url() -> String {
    format!("s3://{BUCKET}/{PREFIX}")
}

impl Ours {
    pub fn up(store: &Store, binary: Option<&Path>) -> Result<Ours> {
        let cluster = Sixfold::up_with(binary, &["--cache-size", "32GB", "--backup", &url()], &[])?;
        Ok(Ours { cluster, objects: store.path(PREFIX), is_archiving: true })
    }

    fn json(&self, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.cluster.command(&[arguments, &["--json"]].concat())?)?)
    }

    fn status(&self) -> Result<Value> {
        Ok(self.json(&["backup", "status", "--volume=main"])?["volumes"][0].take())
    }

    fn age(&self, status: &Value) -> Result<f64> {
        let query = "select extract(epoch from clock_timestamp() - $1::text::timestamptz)::float8";
        let time = status["latest_time"].as_str().unwrap_or("epoch");
        Ok(connect(self.cluster.port())?.query_one(query, &[&time])?.get(0))
    }

    /// Serves a volume that was asked for at `begun`, queries it, and deletes it.
    fn serve(&self, volume: &str, begun: Instant) -> Result<Duration> {
        let port = free_port()?;
        self.cluster.command(&["dev", "serve", volume, "--port", &port.to_string()])?;
        first_query(port)?;
        let took = begun.elapsed();
        self.cluster.command(&["dev", "serve", volume, "--stop"])?;
        self.cluster.command(&["volume", "delete", volume, "--force"])?;
        Ok(took)
    }
}

/// A process' anonymous resident memory.
fn megabytes(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}

impl Subject for Ours {
    fn system(&self) -> &dyn System {
        &self.cluster
    }

    /// Restarts the cluster even if nothing changes, so that all runs begin alike.
    fn set_archiving(&mut self, on: bool) -> Result<()> {
        self.is_archiving = on;
        self.cluster.restart(&["--backup", &if on { url() } else { "off".to_owned() }])
    }

    fn catch_up(&self) -> Result<()> {
        let begun = Instant::now();
        wait_until("the backup has caught up", SAMPLE_EVERY, || {
            Ok(self.lag()? < begun.elapsed().as_secs_f64())
        })
    }

    fn lag(&self) -> Result<f64> {
        self.age(&self.status()?)
    }

    fn log_bytes(&self) -> Result<u64> {
        let id = self.status()?["id"].as_str().context("the volume's id")?.to_owned();
        Ok(bytes_below(&self.objects.join(format!("volumes/{id}/log"))))
    }

    /// The archiver is a thread of a storage node, so its memory is what that node has more than the median node.
    fn back_up(&mut self) -> Result<f64> {
        if !self.is_archiving {
            self.set_archiving(true)?;
        }
        let pids: Vec<u32> =
            NODES.iter().map(|node| self.cluster.node_pid(node)).collect::<Result<_>>()?;
        let (mut caught_up, mut peak) = (Instant::now(), 0.0_f64);
        wait_until("the image is complete", Duration::ZERO, || {
            let status = self.status()?;
            let archiver = NODES.iter().position(|node| status["archiver"]["node"] == *node);
            for _ in 0..20 {
                let all: Vec<f64> = pids.iter().copied().map(megabytes).collect::<Result<_>>()?;
                let usual = median(all.iter().copied()).unwrap_or_default();
                peak = peak.max(archiver.map_or(0.0, |at| all[at] - usual));
                std::thread::sleep(Duration::from_millis(50));
            }
            if status["archiver"]["lag_bytes"].as_u64().is_none_or(|bytes| bytes > 1 << 20) {
                caught_up = Instant::now();
            }
            Ok(caught_up.elapsed() > SETTLES_WITHIN
                && status["archiver"]["image_bytes"].is_null()
                && self.age(&status)? < 10.0)
        })?;
        Ok(peak)
    }

    fn restore(&self) -> Result<Duration> {
        let latest = self.status()?["latest_time"].as_str().context("a time")?.to_owned();
        let begun = Instant::now();
        self.cluster.command(&["restore", "--name=restored", "--to-time", &latest])?;
        self.serve("restored", begun)
    }

    fn clone_database(&self) -> Result<Option<(Duration, u64)>> {
        let begun = Instant::now();
        let cloned = self.json(&["volume", "clone", "main", "cloned"])?;
        let copied = cloned["cloned"]["private_bytes"].as_u64().context("the clone's own bytes")?;
        Ok(Some((self.serve("cloned", begun)?, copied)))
    }
}
