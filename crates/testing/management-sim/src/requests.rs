//! What users ask for, through the real `admin` code. When a command succeeds, the models must show its effect.

use std::sync::Arc;
use std::time::Duration;

use admin::clusters::{self, CreateOptions, InstanceChange, ModifyOptions};
use admin::operation::blue_green::{Report, State};
use admin::operation::{
    self, CreateGreen, Delete, Kind, Records, RemoveGreen, Rename, SwitchToGreen, Worker,
};
use admin::records::deployments::{Deployment, Green};
use admin::{FrontEnd, Limits, Progress, volumes};
use anyhow::Context as _;
use registry::{Client, ClusterUpdate, ObservedCluster};
use runtime::simulation::{self, Process};
use types::VolumeId;

use crate::database::Server;
use crate::rds_api;
use crate::region::Region;
use crate::region_requests::in_region;
use crate::request_kinds::Request;
use crate::trace::{self, require};
use crate::world::{MAIN, OFFICE_HOST, SIDE, below, choose, control, one_in, sleep_ms, world};

/// A command cannot know of an instance that it does not hear, so its effect is judged only after so long without a disturbance.
const HEARD_WITHIN: Duration = Duration::from_secs(15);

pub struct Traced;

impl Progress for Traced {
    fn say(&self, line: &str) {
        trace::event(line);
    }
}

fn with_context(mut front: FrontEnd) -> FrontEnd {
    let control = front.control.clone();
    front.context = Some(Arc::new(move || {
        Ok(migrate::Context::new(control.clone(), |line| trace::event(line), || false))
    }));
    front
}

/// The main thread of an API server, as far as it carries out operations.
pub fn run_worker(name: &str, region: Region) {
    let control = region.control();
    let front = with_context(FrontEnd::server(&control, name, Limits::COMMAND_LINE));
    let mut worker = Worker::new(in_region(front, region));
    loop {
        let mut turn = || {
            let (records, clusters) = (Records::read(&control)?, control.observe_clusters()?);
            worker.turn(&records.among(&clusters))?;
            records.sweep(&control, &clusters)
        };
        turn().ok(); // the next turn tries again
        sleep_ms(1_000..3_000);
    }
}

impl Request {
    /// Runs it in a process of its own. `through_server` leaves an operation to the API servers, and may use the RDS API.
    pub fn start(self, through_server: bool) -> Process {
        let process = Process::new(&format!("{self:?}"), OFFICE_HOST);
        process.run(move || {
            self.run(through_server).ok();
        });
        process
    }

    pub fn run(self, through_server: bool) -> anyhow::Result<()> {
        trace::event(format!("requests {self:?}"));
        let command = Command { control: control(), through_server, begun: simulation::time() };
        let outcome = command.run(self).inspect_err(|_| world().failed_requests.push(self));
        trace::event(outcome.as_ref().map_or_else(
            |error| format!("{self:?} has failed: {error:#}"),
            |()| format!("{self:?} has succeeded"),
        ));
        outcome
    }
}

pub fn create_cluster(name: &str, instances: usize) -> anyhow::Result<()> {
    let (control, mut options) = (control(), CreateOptions::default());
    (options.instances, options.engine) = (instances, registry::EngineVersion::default().name);
    options.existing_volume = control.volume_named(name)?.is_some();
    options.requires_password = true;
    world().side_created = simulation::time();
    clusters::wait_until_in_force(
        &control,
        clusters::create(&control, name, &options, &Traced)?,
        &Traced,
    )
    .map(drop)
}

/// One request while it runs.
pub struct Command {
    pub control: Client,
    pub through_server: bool,
    pub begun: Duration,
}

impl Command {
    fn run(&self, request: Request) -> anyhow::Result<()> {
        let control = &self.control;
        if self.through_server
            && one_in(2)
            && let Some(outcome) = rds_api::call(control, request)
        {
            return outcome;
        }
        match request {
            Request::SetParameter => self.set_parameter(),
            Request::SetInstanceParameter => self.set_instance_parameter(),
            Request::ToggleForwarding => self.toggle_forwarding(),
            Request::SwitchOver => self.switch_over(),
            Request::Reboot => self.change_instance(ClusterUpdate::Reboot),
            Request::AddInstance => self.add_instance(),
            Request::RemoveInstance => self.change_instance(ClusterUpdate::RemoveInstance),
            Request::CloneVolume => self.copy_volume(false),
            Request::Restore => self.copy_volume(true),
            Request::Rewind => self.rewind(),
            Request::Backtrack => self.backtrack(),
            Request::Undo => self.undo(),
            Request::Upgrade => self.upgrade(),
            Request::DeclareRules => self.declare_rules(),
            Request::CreateGlobal => self.create_global(),
            Request::JoinRegion => self.join_region(),
            Request::SwitchRegion => Command::switch_region(),
            Request::FailOverRegion => Command::fail_over_region(),
            Request::RemoveRegion => Command::remove_region(),
            Request::CreateGreen => {
                let blue = control.observe_cluster(MAIN)?.cluster;
                let green = Green { engine: blue.engine.clone(), ..Green::default() };
                self.operate(
                    MAIN,
                    CreateGreen::new(control, &blue, "deployment", green, Default::default())?,
                )
                .map(drop)
            }
            Request::SwitchToGreen => self.switch_to_green(&self.deployment()?, false),
            Request::SwitchReversibly => self.switch_to_green(&self.deployment()?, true),
            Request::SwitchBack => self.switch_to_green(&self.way_back()?, false),
            Request::RemoveWayBack => self
                .operate(MAIN, RemoveGreen { deployment: self.way_back()?.id, keeps_green: true })
                .map(drop),
            Request::RemoveGreen => self
                .operate(
                    MAIN,
                    RemoveGreen { deployment: self.deployment()?.id, keeps_green: false },
                )
                .map(drop),
            Request::AllowWrites => self.allow_writes(),
            Request::DeleteOldBlue => {
                self.delete(&self.cluster_where(|name| name.starts_with("main-old"))?, false)
            }
            Request::CreateSide => create_cluster(SIDE[0], 1),
            Request::RenameSide => {
                let from = self.side()?.cluster.name;
                let to = SIDE.into_iter().find(|name| *name != from).unwrap_or_default().to_owned();
                self.operate(&from, Rename { to, was_active: false }).map(drop)
            }
            Request::DeleteSide => self.delete(&self.side()?, false),
            Request::DeleteSideKeepingVolume => self.delete(&self.side()?, true),
            Request::DeleteSideWithBackup => self.delete_with_backup(),
            Request::Cancel => {
                world().may_lose_operation = true;
                operation::cancel(&self.front_end(), &self.unfinished()?, &Traced).map(drop)
            }
            Request::Resume => {
                operation::resume(&self.front_end(), &self.unfinished()?, &Traced).map(drop)
            }
        }
    }

    fn front_end(&self) -> FrontEnd {
        with_context(FrontEnd::command(&self.control))
    }

    /// Returns whether the operation has been carried out, and not only recorded.
    pub fn operate<K: Kind>(&self, name: &str, kind: K) -> anyhow::Result<bool> {
        if !self.through_server {
            return operation::perform(&self.front_end(), name, &kind, &Traced).1.map(|()| true);
        }
        let front = with_context(FrontEnd::server(&self.control, "api", Limits::COMMAND_LINE));
        let cluster = self
            .control
            .observe_clusters()?
            .into_iter()
            .map(|status| status.cluster)
            .find(|cluster| cluster.name == name);
        operation::submit(&front, name, cluster.as_ref(), kind, &Traced).map(|_| false)
    }

    fn cluster_where(&self, is_it: impl Fn(&str) -> bool) -> anyhow::Result<ObservedCluster> {
        self.control
            .observe_clusters()?
            .into_iter()
            .find(|status| is_it(&status.cluster.name))
            .context("there is no such cluster")
    }

    fn side(&self) -> anyhow::Result<ObservedCluster> {
        self.cluster_where(|name| SIDE.contains(&name))
    }

    fn unfinished(&self) -> anyhow::Result<String> {
        Ok(choose(&operation::Record::all(&self.control)?).context("there is no operation")?.name)
    }

    fn deployment(&self) -> anyhow::Result<Deployment> {
        let mut all = Report::all(&self.control)?.into_iter();
        Ok(all
            .rfind(|report| report.state != State::Switched)
            .context("there is no deployment")?
            .deployment)
    }

    fn way_back(&self) -> anyhow::Result<Deployment> {
        Some(self.deployment()?)
            .filter(|found| found.reverses.is_some())
            .context("there is no way back")
    }

    /// Requires something of each server of the volume that has served throughout the command.
    fn check_servers(
        &self,
        volume: Option<VolumeId>,
        what: &str,
        has_effect: impl Fn(&str, &Server) -> bool,
    ) {
        let world = world();
        if !world.is_undisturbed_since(self.begun.saturating_sub(HEARD_WITHIN)) {
            return;
        }
        for (address, server) in &world.servers {
            let has_served = server.takes_new_clients()
                && server.daemon.is_alive()
                && server.serving_since.is_some_and(|since| since < self.begun);
            let is_concerned = has_served
                && Some(server.volume) == volume
                && world.east.volume_named(MAIN) == volume;
            require(!is_concerned || has_effect(address, server), "success-is-true", || {
                format!("{what} is not in force on {address}")
            });
        }
    }

    /// The addresses of the instances that are not being removed.
    fn staying(status: &ObservedCluster) -> Vec<String> {
        let instances = status
            .cluster
            .instances
            .iter()
            .filter(|instance| instance.transition != Some(registry::DbState::Deleting));
        instances.map(|instance| instance.listener.address.to_string()).collect()
    }

    pub fn modify(&self, options: &ModifyOptions) -> anyhow::Result<ObservedCluster> {
        clusters::wait_until_in_force(
            &self.control,
            clusters::modify(&self.control, MAIN, options, &Traced)?,
            &Traced,
        )
    }

    fn set_parameter(&self) -> anyhow::Result<()> {
        let (name, mut options) =
            (format!("application.p{}", below(1 << 30)), ModifyOptions::default());
        options.settings.parameters.push((name.clone(), "1".to_owned()));
        let status = self.modify(&options)?;
        let staying = Command::staying(&status);
        self.check_servers(status.cluster.volume, &name, |address, server| {
            server.parameters.contains_key(&name) || !staying.iter().any(|own| own == address)
        });
        Ok(())
    }

    fn set_instance_parameter(&self) -> anyhow::Result<()> {
        let instance = choose(&self.control.observe_cluster(MAIN)?.cluster.instances)
            .context("there is no instance")?;
        let name = format!("application.p{}", below(1 << 30));
        let set = [(name.clone(), "1".to_owned())];
        let status = InstanceChange::request(
            &self.control,
            (MAIN, &instance.name),
            (&set, &[]),
            None,
            &Traced,
        )?
        .wait(&self.control, &Traced)?;
        let own = Command::staying(&status)
            .into_iter()
            .find(|address| *address == instance.listener.address.to_string());
        self.check_servers(status.cluster.volume, &name, |address, server| {
            server.parameters.contains_key(&name) || own.as_deref() != Some(address)
        });
        Ok(())
    }

    fn toggle_forwarding(&self) -> anyhow::Result<()> {
        let (is_on, mut options) = (
            !self.control.observe_cluster(MAIN)?.cluster.forwards_writes(),
            ModifyOptions::default(),
        );
        options.settings.write_forwarding = Some(is_on);
        let status = self.modify(&options)?;
        let (staying, is_overtaken) =
            (Command::staying(&status), status.cluster.forwards_writes() != is_on);
        // A replica that is being promoted has no epoch yet.
        let mut instances = status.cluster.instances.iter().zip(&status.instances);
        let writer = instances
            .find(|(_, instance)| instance.is_writer)
            .map(|(record, _)| record.listener.address.to_string());
        self.check_servers(status.cluster.volume, "write forwarding", |address, server| {
            is_overtaken
                || server.epoch.is_some()
                || writer.as_deref() == Some(address)
                || server.forwards_writes == is_on
                || !staying.iter().any(|own| own == address)
        });
        Ok(())
    }

    fn switch_over(&self) -> anyhow::Result<()> {
        let volume = volumes::find(&self.control, MAIN)?;
        let target = choose(&self.control.observe_cluster(MAIN)?.cluster.instances)
            .filter(|instance| one_in(2) && volume.writer.as_ref() != Some(&instance.process))
            .map(|instance| instance.name);
        let done = admin::switch_over(&self.control, &volume, target, &Traced)?;
        let has_opened =
            done.epoch > volume.epoch && world().volumes[&volume.id].sealed >= done.epoch;
        require(has_opened && done.to != done.from, "success-is-true", || {
            format!("{done:?} has not happened")
        });
        Ok(())
    }

    /// Leaves the first two instances in place, so that overlapping removals never take the last one.
    fn change_instance(&self, change: fn(String) -> ClusterUpdate) -> anyhow::Result<()> {
        let cluster = self.control.observe_cluster(MAIN)?.cluster;
        let kept = if matches!(change(String::new()), ClusterUpdate::Reboot(_)) { 0 } else { 2 };
        let name = choose(cluster.instances.get(kept..).unwrap_or_default())
            .context("there are too few instances")?
            .name;
        let status = self.control.update_cluster_at(
            MAIN,
            Some(cluster.version),
            vec![change(name.clone())],
        )?;
        clusters::wait_until_settled(&self.control, status, Some(&name), &Traced).map(drop)
    }

    fn add_instance(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.control.observe_cluster(MAIN)?.instances.len() < 4,
            "there are enough instances"
        );
        let name = clusters::free_names(&self.control, MAIN, 1)?.concat();
        let status = self.control.update_cluster(
            MAIN,
            vec![ClusterUpdate::AddInstance(clusters::instance_spec(name.clone(), None)?)],
        )?;
        clusters::wait_until_settled(&self.control, status, Some(&name), &Traced).map(drop)
    }

    fn switch_to_green(&self, deployment: &Deployment, is_reversible: bool) -> anyhow::Result<()> {
        let is_done = self.operate(
            MAIN,
            SwitchToGreen { deployment: deployment.id, timeout_seconds: 60, is_reversible },
        )?;
        let has_moved = world().east.volume_named(MAIN) != Some(deployment.blue_volume);
        require(!is_done || has_moved, "success-is-true", || "blue still has the name".to_owned());
        Ok(())
    }

    fn allow_writes(&self) -> anyhow::Result<()> {
        let volume = volumes::find(
            &self.control,
            &self.cluster_where(|name| name.starts_with("main-old"))?.cluster.name,
        )?;
        world().reopened.insert(volume.id);
        admin::allow_writes(&self.control, &volume, &Traced)?;
        let world = world();
        let refuses = world.servers.values().any(|server| {
            server.volume == volume.id
                && server.is_serving()
                && server.daemon.is_alive()
                && server.refuses_commits
        });
        require(
            !refuses || !world.is_undisturbed_since(self.begun.saturating_sub(HEARD_WITHIN)),
            "success-is-true",
            || format!("volume {} still refuses commits", volume.name),
        );
        Ok(())
    }

    /// A command would look into the bucket first, so this acts as an API server that runs its request itself.
    fn delete_with_backup(&self) -> anyhow::Result<()> {
        let name = format!("server {}", runtime::process::id());
        let front = FrontEnd::server(&self.control, &name, Limits::COMMAND_LINE);
        let request = Delete { snapshot: None, deletes_backup: true };
        operation::perform(&front, &self.side()?.cluster.name, &request, &Traced).1
    }

    fn delete(&self, status: &ObservedCluster, keeps_volume: bool) -> anyhow::Result<()> {
        let Some(deleting) =
            clusters::delete(&self.control, &status.cluster.name, keeps_volume, &Traced)?
        else {
            return Ok(());
        };
        let volume = deleting.cluster.volume;
        clusters::wait_until_settled(&self.control, deleting, None, &Traced)?;
        let world = world();
        let exists = volume.map(|volume| world.east.names.contains_key(&volume));
        // A later cluster may have taken a volume that was kept, and been deleted with it.
        let is_plausible = exists.is_none_or(|exists| exists == keeps_volume)
            || keeps_volume && world.side_created > self.begun;
        require(is_plausible, "success-is-true", || {
            format!("cluster {} is deleted; its volume exists: {exists:?}", status.cluster.name)
        });
        Ok(())
    }
}
