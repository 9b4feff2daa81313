//! A development cluster, as its agent sees it: the directories, ports and options that `dev up` has chosen, and the holds.

use std::path::{Path, PathBuf};

use agent::Instance;
use anyhow::Context as _;
use installation::runner::{DevelopmentCluster, Preset, ROUTER_NAME, Spawn};
use registry::ExternalCluster;
use system::processes::Process;

use crate::directory::layout::Layout;
use crate::directory::names::{
    AGENT, CONTROL, MAIN_VOLUME, NODES, REPLICAS, ROUTER, SPARES, WRITER,
};
use crate::directory::saved::Saved;
use crate::members::holds;
use crate::members::member::{self, Member};

/// Begins the variables that give a new MySQL database its administrator.
const MYSQL_ACCOUNT: &str = "SIXFOLD_MYSQL_";

struct Development {
    layout: Layout,
}

/// The cluster that has this agent's directory.
pub fn around_agent(agent: &Path) -> anyhow::Result<Box<dyn DevelopmentCluster>> {
    let agent = std::path::absolute(agent).context("cannot find the current directory")?;
    let layout = Layout::new(agent.parent().context("--dir has no parent")?)?;
    Ok(Box::new(Development { layout }))
}

/// The name that `dev kill`, the logs and `dev.json` have for one of the agent's processes.
fn own_name(name: &str) -> &str {
    if name == ROUTER_NAME { ROUTER } else { name }
}

impl Development {
    /// Read each time, since replicas come and go.
    fn saved(&self) -> anyhow::Result<Saved> {
        self.layout.load()?.context("the development cluster has been removed")
    }
}

impl DevelopmentCluster for Development {
    fn directories(&self) -> anyhow::Result<(PathBuf, PathBuf)> {
        Ok((self.saved()?.instances, self.layout.logs()))
    }

    fn reserved(&self) -> Vec<String> {
        let all =
            [&[CONTROL, WRITER, ROUTER, AGENT, "api", "primary"][..], &NODES, &SPARES, &REPLICAS];
        all.concat().into_iter().map(str::to_owned).collect()
    }

    fn cluster(&self) -> anyhow::Result<ExternalCluster> {
        let saved = self.saved()?;
        let all = member::instances(&self.layout, &saved).into_iter();
        let describe = |of: Member| Some((of.name, of.zone?, of.address.parse().ok()?));
        Ok(ExternalCluster {
            name: MAIN_VOLUME.to_owned(),
            writer: saved.endpoint().parse()?,
            instances: all.filter(|of| of.is_in(MAIN_VOLUME)).filter_map(describe).collect(),
        })
    }

    fn process(&self, name: &str) -> Option<Process> {
        Process::from_file(&self.layout.pid_file(own_name(name)))
    }

    fn start(&self, name: &str) -> anyhow::Result<()> {
        holds::release(&self.layout, own_name(name))
    }

    /// The rules of `main`, which admit everybody on this machine; they also apply where there is no password to ask for.
    fn hba(&self, instance: &Instance) -> Option<PathBuf> {
        let is_open = instance.cluster == MAIN_VOLUME || !instance.has_master;
        is_open.then(|| self.saved().ok().map(|saved| saved.hba())).flatten()
    }

    fn options(&self, instance: &Instance) -> anyhow::Result<Vec<String>> {
        let saved = self.saved()?;
        let mut options = vec![format!("--az-latency={}", saved.az_latency.to_flag())];
        let cache_limit = saved.cache_limit.filter(|_| instance.engine.profile().has_cache_limit);
        options.extend(cache_limit.map(|bytes| format!("--cache-limit={bytes}")));
        if instance.cluster == MAIN_VOLUME {
            let checksums = saved.locale.get("data-checksums");
            options.extend(checksums.map(|value| format!("--data-checksums={value}")));
            let others =
                saved.settings.iter().filter(|(name, value)| !control::is_parameter(name, value));
            options.extend(others.map(|(name, value)| format!("--set={name}={value}")));
        }
        Ok(options)
    }

    fn is_held(&self, name: &str) -> bool {
        holds::is_held(&self.layout, own_name(name))
    }

    fn preset(&self, name: &str) -> anyhow::Result<Preset> {
        let (saved, name) = (self.saved()?, own_name(name));
        let mut preset = Preset {
            control: saved.through.get(CONTROL).cloned(),
            http: saved.http.get(name).and_then(|address| address.parse().ok()),
            shares_identity: !saved.regions.is_empty(),
            ..Preset::default()
        };
        if name == ROUTER {
            preset.name = Some(ROUTER.to_owned());
            preset.arguments = vec!["--audit-log".into(), self.layout.audit_log().into()];
            preset.arguments.extend((!saved.regions.is_empty()).then(|| "--global".into()));
        } else if name == WRITER {
            let all = std::env::vars_os();
            let all = all.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
            preset.environment = all.filter(|(name, _)| name.starts_with(MYSQL_ACCOUNT)).collect();
        }
        Ok(preset)
    }

    fn launch(&self, name: &str, spawn: Spawn<'_>) -> anyhow::Result<()> {
        self.layout.link_log(name).ok(); // otherwise its log has the daemon's name
        holds::launch(&self.layout, own_name(name), spawn)
    }
}
