//! Either system, set up with the table's settings, and what its processes use.

use std::path::PathBuf;

use anyhow::Result;
use serde_json::{Value, json};

use super::{Arguments, Side};
use crate::cpu;
use crate::pgbench::{Pgbench, SslMode};
use crate::sixfold::Sixfold;
use crate::stock::Stock;
use crate::system::System;

/// Bytes of pgbench's tables per unit of scale.
pub(super) const SCALE_BYTES: u64 = 15 << 20;
/// The smallest caches that `--data-over-cache` sets.
const CACHE_BYTES_MIN: u64 = 16 << 20;

/// A size that is `factor` times smaller than the data.
pub(super) fn cache_size(data_bytes: u64, factor: f64) -> String {
    format!("{}MB", ((data_bytes as f64 / factor) as u64).max(CACHE_BYTES_MIN) >> 20)
}

/// A running system.
pub(super) struct Subject {
    pub side: Side,
    server: Server,
    sslmode: SslMode,
}

enum Server {
    Stock(Stock),
    Sixfold(Sixfold),
}

/// CPU seconds so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub compute: f64,
    pub storage: f64,
}

impl Usage {
    /// Rounded to the clock's hundredths.
    pub fn since(self, before: Usage) -> Usage {
        let rounded = |seconds: f64| (seconds * 100.0).round() / 100.0;
        Usage {
            compute: rounded(self.compute - before.compute),
            storage: rounded(self.storage - before.storage),
        }
    }
}

impl Subject {
    /// Starts a system for about this much data. `stock` names stock's configuration.
    pub fn up(arguments: &Arguments, side: Side, stock: &str, data_bytes: u64) -> Result<Subject> {
        let cache = arguments.data_over_cache.map(|factor| cache_size(data_bytes, factor));
        let sizes = cache.as_deref().map_or(("1GB", "32GB"), |size| (size, size));
        Subject::with_caches(arguments, side, stock, sizes)
    }

    /// The same with these sizes of `shared_buffers` and of Sixfold's page cache.
    pub fn with_caches(
        arguments: &Arguments,
        side: Side,
        stock: &str,
        (buffers, cache): (&str, &str),
    ) -> Result<Subject> {
        let buffers = format!("shared_buffers={buffers}");
        let server = match side {
            Side::Stock => {
                start_stock(arguments, stock, &format!("{buffers}\nmax_wal_size=4GB\n"))?
            }
            Side::Sixfold => {
                eprintln!("starting sixfold ...");
                let latency = format!("{}us", arguments.az_latency.as_micros());
                let mut options = vec!["--set", &buffers, "--set", "max_wal_size=4GB"];
                options.extend(["--cache-size", cache]);
                options.extend(["--az-latency", &latency]);
                options.extend(arguments.dev_arg.iter().map(String::as_str));
                // The cold rows measure misses, which prewarming would hide.
                let environment = [("SIXFOLD_PREWARM", "off")];
                let environment = &environment[..usize::from(stock == "alone")];
                Server::Sixfold(Sixfold::up_with(arguments.files.sixfold(), &options, environment)?)
            }
        };
        Ok(Subject { side, server, sslmode: arguments.sslmode })
    }

    /// Starts a system with default sizes. Sixfold has backup and one replica.
    pub fn with_defaults(arguments: &Arguments, side: Side) -> Result<Subject> {
        let server = if side == Side::Stock {
            start_stock(arguments, "standbys2", "shared_buffers=128MB\nmax_wal_size=1GB\n")?
        } else {
            eprintln!("starting sixfold ...");
            let latency = format!("{}us", arguments.az_latency.as_micros());
            let mut options = vec!["--replicas", "1", "--az-latency", &latency];
            options.extend(arguments.dev_arg.iter().map(String::as_str));
            Server::Sixfold(Sixfold::with_defaults(arguments.files.sixfold(), &options)?)
        };
        Ok(Subject { side, server, sslmode: arguments.sslmode })
    }

    /// Starts Sixfold with the sizes of [`Subject::up`], backup, and so many replicas.
    pub fn with_backup(arguments: &Arguments, replicas: u32) -> Result<Subject> {
        eprintln!("starting sixfold ...");
        let (replicas, latency) =
            (replicas.to_string(), format!("{}us", arguments.az_latency.as_micros()));
        let mut options = vec!["--replicas", &replicas, "--az-latency", &latency];
        options.extend(["--set", "max_wal_size=4GB", "--cache-size", "32GB"]);
        options.extend(arguments.dev_arg.iter().map(String::as_str));
        let server = Server::Sixfold(Sixfold::with_backup(arguments.files.sixfold(), &options)?);
        Ok(Subject { side: Side::Sixfold, server, sslmode: arguments.sslmode })
    }

    pub fn node_peak_megabytes(&self) -> Result<f64> {
        cpu::peak_megabytes(&self.system().storage_pids()?)
    }

    pub fn stall_warnings(&self) -> Result<usize> {
        let Server::Sixfold(sixfold) = &self.server else { return Ok(0) };
        sixfold.stall_warnings()
    }

    pub fn system(&self) -> &dyn System {
        match &self.server {
            Server::Stock(stock) => stock,
            Server::Sixfold(sixfold) => sixfold,
        }
    }

    /// Where clients connect: stock's primary, or Sixfold's writer endpoint.
    pub fn clients(&self) -> Pgbench {
        let port = match &self.server {
            Server::Stock(stock) => stock.port(),
            Server::Sixfold(sixfold) => sixfold.endpoint_port(),
        };
        Pgbench { port, sslmode: self.sslmode }
    }

    /// The directory with all durable copies.
    pub fn copies(&self) -> PathBuf {
        match &self.server {
            Server::Stock(stock) => stock.dir().to_owned(),
            Server::Sixfold(sixfold) => sixfold.cluster_dir().join("nodes"),
        }
    }

    /// Restarts the server with nothing in its caches, or in the operating system's.
    pub fn restart_cold(&self) -> Result<()> {
        match &self.server {
            Server::Stock(stock) => stock.restart_cold(),
            Server::Sixfold(sixfold) => sixfold.restart_cold(),
        }
    }

    pub fn usage(&self) -> Result<Usage> {
        Ok(Usage {
            compute: cpu::seconds_of(&self.system().compute_pids()?)?,
            storage: cpu::seconds_of(&self.system().storage_pids()?)?,
        })
    }

    /// A measurement's JSON line, with the CPU time used since `before`.
    pub fn result(&self, measure: &str, before: Usage) -> Result<Value> {
        let used = self.usage()?.since(before);
        Ok(json!({
            "measure": measure, "system": self.system().name(),
            "compute_cpu_seconds": used.compute, "storage_cpu_seconds": used.storage,
        }))
    }

    /// Waits until background work has ended, so that it does not slow the next measurement.
    pub fn settle(&self) -> Result<()> {
        self.wait_until_idle()?;
        crate::disk::sync(&self.copies())
    }

    pub fn wait_until_idle(&self) -> Result<()> {
        let pids = [self.system().compute_pids()?, self.system().storage_pids()?].concat();
        cpu::wait_until_idle(&pids)
    }
}

fn start_stock(arguments: &Arguments, name: &str, settings: &str) -> Result<Server> {
    eprintln!("starting stock ({name}) ...");
    let mut stock = Stock::with(name, settings)?;
    stock.set_round_trip(arguments.az_latency);
    if arguments.sslmode == SslMode::Require {
        stock.turn_tls_on()?;
    }
    stock.quorum()?;
    Ok(Server::Stock(stock))
}
