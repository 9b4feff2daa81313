//! Options and help of `sixfold compute`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use input::{address, duration, size};
use types::{Az, NodeId};

use crate::cli::security::ServiceTls;
use crate::cli::{FileArg, Supervised, group_size, name_value};
use admin::engines::EngineRef;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold compute --name writer --control 10.0.0.1:7300 --dir /var/lib/sixfold/writer --port 5432
  sixfold compute --name writer --control 10.0.0.1:7300 --dir /fast/writer --port 5432 \\
      --listen '*' --cache-size 64GB --set shared_buffers=8GB
  sixfold compute --role replica --name reader-1 --control 10.0.0.1:7300 --dir /fast/reader-1
  sixfold compute --config /etc/sixfold/compute.toml

Everything in --dir is a cache. When started as root, PostgreSQL and the daemon run as --user.")]
pub(crate) struct ComputeArgs {
    /// Instance name, unique in the cluster.
    #[arg(long)]
    pub name: NodeId,
    /// Control plane, as HOST:PORT or http://HOST:PORT; separate several with commas.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse_servers)]
    pub control: String,
    /// Database engine.
    #[arg(long, value_parser = crate::cli::engine::parser(), ignore_case = true, default_value_t)]
    pub engine: EngineRef,
    /// Role at startup.
    #[arg(long, value_enum, ignore_case = true, default_value_t = RoleName::Writer)]
    pub role: RoleName,
    /// Failover priority, 0 to 15; the lowest tier is promoted first.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=15))]
    pub tier: u8,
    /// Cache directory; losing it loses no committed data.
    #[arg(long)]
    pub dir: PathBuf,
    /// Volume to open; a writer creates it if it does not exist.
    #[arg(long, default_value = "main")]
    pub volume: String,
    /// PostgreSQL's port.
    #[arg(long, default_value_t = 5432)]
    pub port: u16,
    /// PostgreSQL's listen_addresses.
    #[arg(long, default_value = "127.0.0.1", value_parser = listen_addresses)]
    pub listen: String,
    /// Address from which replicas on other hosts stream the log; clients cannot connect here.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = address::parse)]
    pub relay: String,
    /// Client authentication rules in pg_hba.conf format, reloaded on SIGHUP [default: trust on the Unix
    /// socket, passwords over TCP].
    #[arg(long, value_name = "FILE")]
    pub hba: Option<PathBuf>,
    /// User name maps in pg_ident.conf format, reloaded on SIGHUP [default: pg_ident.conf next to --hba, if it
    /// exists].
    #[arg(long, value_name = "FILE")]
    pub ident: Option<PathBuf>,
    /// Directory of PostgreSQL's programs [default: the installed programs of the volume's version].
    #[arg(long, value_name = "DIR", env = "SIXFOLD_PG_BIN")]
    pub pg_bin: Option<PathBuf>,
    /// Preload library [default: libsixfold_shim.so next to this program].
    #[arg(long, value_name = "FILE", env = "SIXFOLD_SHIM")]
    pub shim: Option<PathBuf>,
    #[command(flatten)]
    pub tuning: Tuning,
    /// Availability zone, such as a or us-east-1a.
    #[arg(long, default_value = "a")]
    pub az: Az,
    /// Address for /metrics and /healthz.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = address::parse)]
    pub http: String,
    /// Start once without the ALTER SYSTEM settings, when one of them keeps PostgreSQL from starting. The next
    /// ALTER SYSTEM replaces all of them; `sixfold settings reset` removes a single one.
    #[arg(long, env = "SIXFOLD_IGNORE_ALTER_SYSTEM")]
    pub ignore_alter_system: bool,
    /// Whether a writer records its cached pages, and new writers and first-tier replicas fetch them.
    #[arg(long, value_name = "on|off", env = "SIXFOLD_PREWARM", default_value = "on", ignore_case = true,
        action = clap::ArgAction::Set, hide_possible_values = true,
        value_parser = clap::builder::BoolishValueParser::new())]
    pub prewarm: bool,
    /// Least time between two records of the cached pages, at least 1s [default: 60s].
    #[arg(long, value_name = "DURATION", env = "SIXFOLD_WORKING_SET_INTERVAL", value_parser = interval)]
    pub working_set_interval: Option<Duration>,
    /// For tests: evict every page as early as possible, after comparing it with storage.
    #[arg(long, hide = true, env = "SIXFOLD_EVICT_EVERYTHING")]
    pub evict_everything: bool,
    /// Operating system user to run as when started as root.
    #[arg(long, default_value = "postgres")]
    pub user: String,
    /// For agents: keep a user without an account out of the group ssl-cert.
    #[arg(long, hide = true, env = system::privileges::OWN_GROUP_ONLY)]
    pub own_group_only: bool,
    #[command(flatten)]
    pub security: ServiceTls,
    #[command(flatten)]
    pub file: FileArg,
    #[command(flatten)]
    pub supervised: Supervised,
}

/// An instance's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Accepts reads and writes.
    Writer,
    /// Accepts reads, and can be promoted.
    Replica,
}

/// Options that `compute` and `dev up` share.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Tuning {
    /// Size of a protection group; fixed when the volume is created [default: 10GB].
    #[arg(long, value_name = "SIZE", value_parser = group_size)]
    pub group_size: Option<u64>,
    /// PostgreSQL's major version: 15, 16, 17 or 18; fixed when the volume is created [default: that of SIXFOLD_PG_BIN,
    /// else the oldest installed].
    #[arg(long, value_name = "VERSION")]
    pub pg_version: Option<pgwal::Version>,
    /// The same for any engine, such as 18 for PostgreSQL, 11.8 for MariaDB or 8.4 for MySQL.
    #[arg(long, value_name = "VERSION", conflicts_with = "pg_version")]
    pub engine_version: Option<String>,
    /// Whether PostgreSQL keeps data checksums; fixed when the volume is created [default: on since version 18].
    #[arg(long, value_name = "on|off", ignore_case = true, hide_possible_values = true,
        value_parser = clap::builder::BoolishValueParser::new())]
    pub data_checksums: Option<bool>,
    /// Locale, as for initdb; fixed when the volume is created [default: C.UTF-8].
    #[arg(long, value_name = "NAME")]
    pub locale: Option<String>,
    /// Encoding, as for initdb; fixed when the volume is created [default: the locale's].
    #[arg(long, value_name = "NAME")]
    pub encoding: Option<String>,
    /// Collate with this ICU locale; fixed when the volume is created.
    #[arg(long, value_name = "NAME")]
    pub icu_locale: Option<String>,
    /// Simulated round-trip time between zones; a bare number is milliseconds [default: 0].
    #[arg(long, value_name = "DURATION", value_parser = duration::milliseconds)]
    pub az_latency: Option<Duration>,
    /// Target size of the local page cache [default: 8GB].
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub cache_size: Option<u64>,
    /// Cache size at which growing tables wait for eviction; checkpoints and replay can exceed it. If nothing
    /// can be evicted, as while a GIN index is built, statements fail with "no space left"
    /// [default: the disk's free space].
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub cache_limit: Option<u64>,
    /// Let replicas accept writes and forward them to the writer [default: off].
    #[arg(long, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", ignore_case = true,
        hide_possible_values = true, value_parser = clap::builder::BoolishValueParser::new())]
    pub write_forwarding: Option<bool>,
    /// Set a parameter of the database server; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_value)]
    pub set: Vec<(String, String)>,
}

impl Tuning {
    /// Those that depend on the engine.
    pub fn launch_options(&self) -> engine::LaunchOptions {
        let mut options = engine::LaunchOptions::default();
        options.parameters.clone_from(&self.set);
        options.version =
            self.pg_version.map(|version| version.to_string()).or(self.engine_version.clone());
        options.data_checksums = self.data_checksums;
        options.locale.clone_from(&self.locale);
        options.encoding.clone_from(&self.encoding);
        options.icu_locale.clone_from(&self.icu_locale);
        options.cache_limit = self.cache_limit;
        options.write_forwarding = self.write_forwarding.unwrap_or(false);
        options
    }
}

fn interval(text: &str) -> Result<Duration, String> {
    match duration::seconds(text)? {
        interval if interval < Duration::from_secs(1) => {
            Err("it must be at least 1s; `--prewarm off` records nothing".to_owned())
        }
        interval => Ok(interval),
    }
}

/// Parses hosts separated by commas. PostgreSQL takes an IPv6 address only without brackets.
fn listen_addresses(text: &str) -> Result<String, String> {
    let host = |given: &str| match address::unbracketed(given.trim()) {
        host if host.matches(':').count() == 1 || host.contains(']') => {
            Err(format!("`{host}` has a port; give only the host here, and the port with --port"))
        }
        host => Ok(host.to_owned()),
    };
    Ok(text.split(',').map(host).collect::<Result<Vec<_>, _>>()?.join(","))
}
