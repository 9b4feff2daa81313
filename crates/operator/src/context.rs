//! What all workers share.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use registry::Client;

use crate::api::{Kind, Kubernetes, Object};
use crate::certificates;
use crate::config::Config;
use crate::host::Host;

/// The chart's ConfigMap.
const ANCHOR: &str = "sixfold";
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub struct Context {
    pub config: Config,
    pub api: Arc<Kubernetes>,
    pub control: Client,
    pub host: Host,
    /// Owns the objects that no resource does, so that they go when the chart does.
    pub anchor: Arc<Object>,
    pub identity_dir: PathBuf,
    /// The image of instances and routers. It follows the chart's once storage runs that (rule K6).
    pub image: Mutex<String>,
}

impl Context {
    /// Empty until it is known.
    pub fn image(&self) -> String {
        env::lock(&self.image).clone()
    }

    /// Waits for the operator's own identity.
    pub fn new(config: Config, api: Arc<Kubernetes>, identity_dir: PathBuf) -> Context {
        let anchor = loop {
            match prepare(&config, &api, &identity_dir) {
                Ok(anchor) => break anchor,
                Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot start yet"),
            }
            std::thread::sleep(RETRY_AFTER);
        };
        let control = Client::new(&config.control);
        let host = Host::new(control.clone(), &config.namespace);
        Context { config, api, control, host, anchor, identity_dir, image: Mutex::default() }
    }
}

fn prepare(config: &Config, api: &Kubernetes, identity_dir: &Path) -> anyhow::Result<Arc<Object>> {
    let anchor = api.get(Kind::ConfigMap, &config.namespace, ANCHOR)?;
    let anchor =
        anchor.with_context(|| format!("ConfigMap {ANCHOR} is missing; run `helm upgrade`"))?;
    certificates::keep_for_installation(config, api, identity_dir)?;
    let credentials = tls::Credentials::load(identity_dir)?;
    credentials.watch()?;
    tls::install(credentials);
    Ok(anchor)
}
