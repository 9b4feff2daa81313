//! A development cluster, as its agent sees it. The agent runs the clusters and instances that are created through the
//! API. It also shows the members of `dev up` as the cluster `main`, and stops and restarts them on request.

use std::path::{Path, PathBuf};

use agent::Instance;
use anyhow::Context as _;
use installation::runner::DevelopmentCluster;
use registry::ExternalCluster;
use system::processes::Process;

use crate::directory::layout::Layout;
use crate::directory::names::{
    AGENT, CONTROL, MAIN_VOLUME, NODES, REPLICAS, ROUTER, SPARES, WRITER,
};
use crate::directory::saved::Saved;
use crate::members::agent::FORWARD_WRITES;
use crate::members::member::{self, Member, Role};
use crate::supervisor::request::{Request, ask};

struct Development {
    layout: Layout,
}

/// The cluster that has this agent's directory.
pub fn around_agent(agent: &Path) -> anyhow::Result<Box<dyn DevelopmentCluster>> {
    let agent = std::path::absolute(agent).context("cannot find the current directory")?;
    let layout = Layout::new(agent.parent().context("--dir has no parent")?)?;
    Ok(Box::new(Development { layout }))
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
        let is_main = |it: &Member| it.role == Role::Compute && !saved.served.contains_key(it.name);
        let describe = |member: Member| {
            let zone = member.az().unwrap_or_default().to_owned();
            Some((member.name.to_owned(), zone, member.address(&saved).parse().ok()?))
        };
        Ok(ExternalCluster {
            name: MAIN_VOLUME.to_owned(),
            writer: saved.endpoint().parse()?,
            instances: member::all(&saved).filter(is_main).filter_map(describe).collect(),
        })
    }

    fn process(&self, name: &str) -> Option<Process> {
        Process::from_file(&self.layout.pid_file(name))
    }

    fn start(&self, name: &str) -> anyhow::Result<()> {
        ask(&self.layout, &Request::Start(name.to_owned())).map(drop)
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
        let forwards = saved.write_forwarding && instance.cluster == MAIN_VOLUME;
        options.extend((forwards && !instance.forwards_writes).then(|| FORWARD_WRITES.to_owned()));
        let settings = saved.settings.iter().filter(|_| instance.cluster == MAIN_VOLUME);
        options.extend(settings.map(|(name, value)| format!("--set={name}={value}")));
        Ok(options)
    }
}
