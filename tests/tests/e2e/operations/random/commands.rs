//! The command lines of an operation.

use anyhow::{Context as _, Result};

use super::executor::Executor;
use super::installation::{items, text};
use super::operation::{Action, Name, Operation, Point, Region};

/// One thing that a user does.
pub enum Command {
    Sixfold(Region, Vec<String>),
    /// Statements, each on its own, through the writer endpoint.
    Sql(Vec<String>),
}

impl Executor<'_> {
    /// Only the first may be refused.
    pub fn commands(&self, operation: &Operation) -> Result<Vec<Command>> {
        let (name, region) = (&operation.name.text, operation.name.region);
        let split = |line: &str| -> Vec<String> { line.split(' ').map(String::from).collect() };
        let sixfold = |line: &str| Command::Sixfold(region, split(line));
        let no_pause = sixfold(&format!("cluster modify {name} --no-auto-pause"));
        let here = region.name();
        let line = match &operation.action {
            Action::Clone { to } => format!("volume clone {name} {to}"),
            Action::Serve { instances } => {
                let port = self.installation.port(region);
                format!(
                    "cluster create {name} --existing-volume --instances {instances} --port {port}"
                )
            }
            Action::Snapshot(snapshot) => format!("snapshot create {snapshot} --volume {name}"),
            Action::DeleteSnapshot { snapshot, holder } => {
                let volume = holder.map_or(name, |index| &self.ids[&index]);
                format!("snapshot delete {snapshot} --volume {volume}")
            }
            Action::Restore { point, to, is_lazy } => {
                format!("restore --volume {name} --name {to}{}", self.target(point, *is_lazy))
            }
            Action::Rewind { point, is_lazy } => {
                format!("volume rewind {name}{}", self.target(point, *is_lazy))
            }
            Action::Undo { to: None } => format!("volume rewind {name} --undo"),
            Action::Undo { to: Some(to) } => format!("volume rewind {name} --undo {to}"),
            Action::DeleteCluster { keeps_volume: true } => {
                format!("cluster delete {name} --keep-volume")
            }
            Action::DeleteCluster { keeps_volume: false } => format!("cluster delete {name} --yes"),
            Action::DeleteVolume => format!("volume delete {name}"),
            Action::Upgrade { to } => format!("volume upgrade {name} --to {to}"),
            Action::RotateKey => return Ok(vec![sixfold("key rotate"), sixfold("key retire")]),
            Action::Set((setting, value)) => {
                let mut words = split(&format!("cluster modify {name} --set"));
                words.push(format!("{setting}={value}"));
                return Ok(vec![Command::Sixfold(region, words)]);
            }
            Action::Unset(setting) => format!("cluster modify {name} --unset {setting}"),
            Action::AlterSystem((setting, value)) => {
                let alter =
                    format!("alter system set {setting} = '{}'", value.replace(", ", "', '"));
                return Ok(vec![Command::Sql(vec![alter, "select pg_reload_conf()".to_owned()])]);
            }
            Action::Limit { gigabytes } => format!("volume limit {name} {gigabytes}GB"),
            Action::Stop => format!("cluster stop {name}"),
            Action::Start
                if self.model.clusters.get(&operation.name).is_some_and(|of| of.pauses) =>
            {
                return Ok(vec![sixfold(&format!("cluster start {name}")), no_pause]);
            }
            Action::Start => format!("cluster start {name}"),
            Action::Pause => format!("cluster modify {name} --auto-pause 3s"),
            Action::Wake => return Ok(vec![Command::Sql(vec!["select 1".to_owned()]), no_pause]),
            Action::Reboot => {
                format!("cluster reboot {name} {}", self.writer_name(&operation.name))
            }
            Action::AddReplica => format!("cluster add-instance {name}"),
            Action::Failover => format!("failover --volume {name}"),
            // Repeating a member's own command would succeed.
            Action::CreateGlobal if self.model.global(&operation.name).is_some() => {
                format!("global create --volume {name} --region elsewhere")
            }
            Action::CreateGlobal => format!("global create --volume {name} --region {here}"),
            Action::AddRegion => {
                let control = self.installation.control(region).context("the region's address")?;
                let line =
                    format!("global add-region {here} --name {name} --region-control {control}");
                return Ok(vec![Command::Sixfold(region.other(), split(&line))]);
            }
            Action::Switchover => format!("global switchover --name {name} --to {here}"),
            Action::GlobalFailover { allows_loss } => {
                let option = if *allows_loss { " --allow-data-loss" } else { "" };
                format!("global failover --name {name} --to {here}{option}")
            }
            Action::RemoveRegion => format!("global remove-region {here} --name {name}"),
        };
        Ok(vec![sixfold(&line)])
    }

    fn target(&self, point: &Point, is_lazy: bool) -> String {
        let target = match point {
            Point::Latest => String::new(),
            Point::Snapshot(snapshot) => format!(" --snapshot {snapshot}"),
            Point::Moment(step) => format!(" --to-time {}", self.times[*step]),
            Point::BeforeBackup => " --to-time 2001-01-01T00:00:00Z".to_owned(),
            Point::Future => " --to-time 2101-01-01T00:00:00Z".to_owned(),
        };
        target + if is_lazy { " --lazy" } else { "" }
    }

    /// The instance that is a cluster's writer, or else its first.
    pub fn writer_name(&self, cluster: &Name) -> String {
        let mut instances =
            self.clusters.get(cluster).into_iter().flat_map(|of| items(&of["instances"]));
        let writer = instances.find(|instance| instance["role"] == "writer");
        writer.map_or_else(
            || format!("{}-1", cluster.text),
            |writer| text(&writer["name"]).to_owned(),
        )
    }
}
