//! Operators' requests about global databases.

use std::time::Duration;

use registry::{
    CheckRegion, Client, CreateGlobal, Error, FOLLOWER, GlobalChange, GlobalConfig, GlobalView,
    Problem, ProblemCode, Region, Term,
};
use runtime::Age as _;
use types::Lsn;

use super::new_name;
use crate::error::problem;
use crate::policy::{encryption, global, volumes};
use crate::service::{Inner, Service};
use crate::store::membership::{Membership, Phase};

/// A region that is about to be ready, as just after another operation, is waited for this long.
const READY_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

fn invalid(message: String) -> Problem {
    problem(ProblemCode::Invalid, message)
}

fn find(inner: &Inner, name: &str) -> Result<Membership, Problem> {
    global::named(&inner.state, name).cloned().ok_or_else(|| {
        let message = format!("this cluster has no global database `{}`", name.escape_debug());
        problem(ProblemCode::NotFound, message)
    })
}

impl Service {
    pub(crate) fn create_global(&self, request: &CreateGlobal) -> Result<GlobalView, Problem> {
        let CreateGlobal { name, volume, region, .. } = request;
        volumes::check_name(name)
            .map_err(|why| invalid(why.message.replace("volume name", "global database name")))?;
        volumes::check_name(volume)?;
        registry::check_region_name(region).map_err(invalid)?;
        let control = input::address::parse_servers(&request.control).map_err(invalid)?;
        let found = self.heads(|name| name == volume).next().ok_or_else(|| {
            let message = format!("volume {volume} does not exist; see `sixfold volume list`");
            problem(ProblemCode::NotFound, message)
        })?;
        let mut inner = self.lock_current(found.id)?;
        let is_taken = |of: &&Membership| of.volume == found.id || of.config.name == *name;
        if let Some(known) = global::active(&inner.state).find(is_taken) {
            let Membership { config, own, .. } = known;
            if (&config.name, &own.volume, &own.name) == (name, volume, region) {
                return Ok(inner.view(known));
            }
            let message = format!(
                "volume {} is already region {} of global database {}",
                own.volume, own.name, config.name
            );
            return Err(problem(ProblemCode::InUse, message));
        }
        inner.check_keeps_name(found.id, volume)?;
        if found.writer.as_deref() == Some(FOLLOWER) {
            global::check_writable(&inner.state, found.id)?;
        }
        if !found.initialized {
            let message = format!("volume {volume} holds no database yet; start its writer first");
            return Err(problem(ProblemCode::NotReady, message));
        }
        let (cluster, volume, membership) = (found.cluster, volume.clone(), new_name()?);
        let own = Region { name: region.clone(), control, cluster, volume, membership };
        let term = Term { number: 1, id: new_name()?, primary: region.clone(), begins: Lsn::ZERO };
        let config = GlobalConfig {
            id: new_name()?,
            name: name.clone(),
            engine: inner.state.volume(found.id)?.engine.clone(),
            group_bytes: found.group_bytes,
            limit_bytes: found.limit_bytes,
            revision: 0,
            regions: vec![own.clone()],
            terms: vec![term],
            overruled: Vec::new(),
            rpo_limit_ms: None,
            simulated_latency_ms: 0,
        };
        let record = Membership::new(config, own, found.id, Phase::Primary)
            .configure(request.rpo_limit_ms, request.simulated_latency_ms)?;
        inner.store_global(record.clone())?;
        Ok(inner.view(&record))
    }

    pub(crate) fn change_global(
        &self,
        name: &str,
        change: &GlobalChange,
    ) -> Result<GlobalView, Problem> {
        let added = match change {
            GlobalChange::AddRegion { region, control, volume } => {
                Some(self.examine(name, region, control, volume.as_deref())?)
            }
            GlobalChange::Switchover { target } => {
                self.check_answers(name, target).map(|()| None)?
            }
            _ => None,
        };
        let begun = runtime::now();
        loop {
            let volume = find(&self.lock(), name)?.volume;
            let mut inner = self.lock_current(volume)?;
            let record = find(&inner, name)?;
            match decide_change(&inner, &record, change, added.clone()) {
                Ok(next) => {
                    inner.store_global(next.clone())?;
                    // An operator has vouched for it, or it had nobody to hear from until now.
                    let vouched = matches!(change, GlobalChange::Failover { .. });
                    let live = inner.regions.of(&next.config.id);
                    live.may_write |= vouched || record.config.regions.len() == 1;
                    self.stir.send_replace(());
                    return Ok(inner.view(&next));
                }
                Err(why) if why.code == ProblemCode::NotReady && begun.age() < READY_WITHIN => {}
                Err(why) => return Err(why),
            }
            drop(inner);
            runtime::sleep(LOOK_AGAIN);
        }
    }

    /// Refuses a switchover to a region that does not answer now. Its reports would look current for some more seconds,
    /// and the writer here would stop for nothing.
    fn check_answers(&self, global: &str, target: &str) -> Result<(), Problem> {
        let inner = self.lock();
        let record = find(&inner, global)?;
        // Other reasons for a refusal matter more, and a repeated request changes nothing.
        let would_begin = record.phase == Phase::Primary
            && inner.view(&record).regions.iter().all(|region| !region.conflict);
        drop(inner);
        let Some(region) = record
            .config
            .region(target)
            .filter(|region| would_begin && region.name != record.own.name)
        else {
            return Ok(());
        };
        Client::new(&region.control).globals().map(drop).map_err(|error| {
            let message = format!(
                "region {target} is unreachable: {error}. {} stays the primary",
                record.own.name
            );
            problem(ProblemCode::NotReady, message)
        })
    }

    /// Asks a cluster whether it can join, before anything is changed.
    fn examine(
        &self,
        global: &str,
        name: &str,
        control: &str,
        volume: Option<&str>,
    ) -> Result<Region, Problem> {
        let record = find(&self.lock(), global)?;
        registry::check_region_name(name).map_err(invalid)?;
        // The new region would get no authentication rules.
        let own = self.lock().clusters.records.clusters.get(&record.own.volume).cloned();
        if let Some(why) = own.and_then(|cluster| cluster.unreadable_problem()) {
            return Err(problem(ProblemCode::NotReady, why));
        }
        let control = input::address::parse_servers(control).map_err(invalid)?;
        let (client, volume) = (Client::new(&control), volume.unwrap_or(&record.own.volume));
        let explain = |error: Error| match error {
            Error::Refused(why) if why.code == ProblemCode::NotFound => invalid(format!(
                "the cluster at {control} is incompatible: its version has no global databases; \
                 upgrade it first"
            )),
            Error::Refused(why) => invalid(format!("cannot add region {name}: {}", why.message)),
            error => invalid(format!(
                "region {name} is unreachable or incompatible: {error}. With TLS, each region's \
                 ca.crt must list the other's CA"
            )),
        };
        let theirs = client.topology_with_keys().map_err(explain)?;
        let cluster = theirs.topology.cluster;
        let (name, volume, membership) = (name.to_owned(), volume.to_owned(), new_name()?);
        let region = Region { name, control: control.clone(), cluster, volume, membership };
        if record.add_region(region.clone())?.config.regions.len() > record.config.regions.len() {
            let request = CheckRegion { config: record.config, volume: region.volume.clone() };
            client.check_region(&request).map_err(explain)?;
            encryption::admit_region(&self.lock().state, &region.name, &theirs)?;
        }
        Ok(region)
    }
}

fn decide_change(
    inner: &Inner,
    record: &Membership,
    change: &GlobalChange,
    added: Option<Region>,
) -> Result<Membership, Problem> {
    let GlobalConfig { rpo_limit_ms, simulated_latency_ms, .. } = record.config;
    match (change, added) {
        (_, Some(region)) => record.add_region(region),
        (GlobalChange::RemoveRegion { region }, _) => record.remove_region(region),
        (GlobalChange::Switchover { target }, _) => {
            let next = record.switch_over(target, &inner.facts(record))?;
            inner.check_master_applied(record).map(|()| next)
        }
        (GlobalChange::Failover { target }, _) if *target == record.own.name => {
            record.fail_over(&inner.facts(record))
        }
        (GlobalChange::Failover { .. }, _) => Err(problem(
            ProblemCode::Changed,
            format!("this is region {}; ask the region that is to take over", record.own.name),
        )),
        (GlobalChange::RpoLimit { limit_ms }, _) => {
            record.configure(*limit_ms, simulated_latency_ms)
        }
        (GlobalChange::SimulatedLatency { latency_ms }, _) => {
            record.configure(rpo_limit_ms, *latency_ms)
        }
        _ => Err(invalid("this control plane does not know that change; upgrade it".to_owned())),
    }
}
