//! The RDS API and the console in a development cluster, and `sixfold dev env`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Args;
use rds::keys::{self, AccessKey};
use registry::Client;

use super::args::Switch;
use super::credentials;
use super::layout::{Layout, Saved};
use super::member;
use super::supervisor::Supervisor;
use crate::cli::DirArg;
use crate::commands::api::args::REGION_DEFAULT;
use crate::output::{print_result, say};
use system::signals;

/// The member's name.
const API: &str = "api";
pub(super) const IDENTITY: &str = "admin/api";
/// The name of the access key that `dev env` prints.
const KEY_NAME: &str = "dev";
const LISTENS_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  eval \"$(sixfold dev env)\"
  aws rds describe-db-clusters --endpoint-url \"${AWS_ENDPOINT_URL:?}\"

Always name the endpoint: some AWS clients ignore AWS_ENDPOINT_URL and would send the request to Amazon. Those that
read it use it for every service, S3 included.")]
pub(crate) struct EnvArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

impl Saved {
    /// The name of the API server, if the cluster has one.
    pub fn api_member(&self) -> Option<&'static str> {
        (self.api == Some(true)).then_some(API)
    }
}

/// Applies `--api`.
pub(super) fn configure(given: Option<Switch>, saved: &mut Saved) {
    saved.api = given.map(|given| given == Switch::On).or(saved.api).or(Some(true));
}

fn region(saved: &Saved) -> &str {
    if saved.regions.is_empty() { REGION_DEFAULT } else { &saved.regions.name }
}

fn url(saved: &Saved) -> String {
    format!("{}://{}", if saved.secure { "https" } else { "http" }, saved.address(API))
}

/// The server's options beyond those that every member gets.
pub(super) fn arguments(layout: &Layout, saved: &Saved) -> Vec<OsString> {
    let mut all: Vec<OsString> = vec![format!("--region={}", region(saved)).into()];
    let peers = super::regions::controls(layout, saved).into_iter().skip(1);
    all.extend(peers.map(|(name, control)| OsString::from(format!("--peer={name}={control}"))));
    if saved.secure {
        all.extend([
            "--https".into(),
            credentials::directory(layout).join(IDENTITY.replace('/', "-")).into(),
        ]);
    }
    if let Some(file) = saved.master_key_file(layout) {
        all.extend(["--master-key-file".into(), file.into()]);
    }
    all
}

/// The cluster's own access key, which is created when it is first needed.
fn key(saved: &Saved) -> anyhow::Result<AccessKey> {
    let control = Client::new(saved.control());
    let known =
        keys::list(&control)?.into_iter().find(|key| key.name == KEY_NAME && !key.read_only);
    Ok(known.map_or_else(|| keys::create(&control, KEY_NAME, false), Ok)?)
}

/// Starts the server and prints the console's address. The database works without it, so a failure is a warning.
pub(super) fn start(supervisor: &mut Supervisor) {
    if supervisor.saved.api_member().is_some() {
        say(&match console_link(supervisor) {
            Ok(link) => format!("console: {link}"),
            Err(error) => format!("warning: the console is not ready: {error:#}"),
        });
    }
}

/// The link signs its holder in, unless the cluster is secure.
fn console_link(supervisor: &mut Supervisor) -> anyhow::Result<String> {
    supervisor.start(member::find(&supervisor.saved, API)?)?;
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

/// `sixfold dev env`.
pub(super) fn print_environment(args: &EnvArgs) -> anyhow::Result<()> {
    let layout = Layout::new(&args.dir.dir)?;
    let saved = layout.require()?;
    ensure!(
        saved.api_member().is_some(),
        "this cluster has no API server; start `sixfold dev up` with --api on"
    );
    let key = key(&saved).context("cannot get the access key; is `sixfold dev up` running?")?;
    let mut variables = BTreeMap::from([
        ("AWS_ENDPOINT_URL", url(&saved)),
        ("AWS_REGION", region(&saved).to_owned()),
        ("AWS_DEFAULT_REGION", region(&saved).to_owned()),
        ("AWS_ACCESS_KEY_ID", key.id),
        ("AWS_SECRET_ACCESS_KEY", key.secret),
    ]);
    if saved.secure {
        let authority = credentials::directory(&layout).join("admin/ca.crt");
        variables.insert("AWS_CA_BUNDLE", authority.to_string_lossy().into_owned());
    }
    if args.json {
        return print_result(&serde_json::to_string_pretty(&variables)?);
    }
    let export = |(name, value): (&&str, &String)| {
        format!("export {name}='{}'\n", value.replace('\'', r"'\''"))
    };
    // The first would override the endpoint, and the second belongs to other credentials.
    print_result(
        &(variables.iter().map(export).collect::<String>()
            + "unset AWS_ENDPOINT_URL_RDS AWS_SESSION_TOKEN"),
    )
}
