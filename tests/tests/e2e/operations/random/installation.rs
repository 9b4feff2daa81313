//! The two encrypted regions, with agents and backups, that a process's seeds share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, sixfold_binary};
use tests::faults::wan::{control_of, region_dir};
use tests::hard::value;
use tests::{Cluster, Options};

use super::client::TABLES;
use super::model::settings::WATCHED;
use super::model::{OLD_VERSION, TEMPLATE};
use super::operation::{Name, Region};

pub struct Installation {
    pub dev: Cluster,
    /// The values of the watched settings in the template.
    pub defaults: BTreeMap<&'static str, String>,
    /// The master key, and the first region's backup.
    _files: tempfile::TempDir,
}

/// The elements of a JSON array.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The writer endpoint in a cluster's description.
pub fn writer_endpoint(cluster: &Value) -> Result<SocketAddr> {
    let endpoint = items(&cluster["endpoints"]).find(|endpoint| endpoint["name"] == "writer");
    Ok(text(&endpoint.context("no writer endpoint")?["addresses"][0]).parse()?)
}

/// Repeats a check until it passes.
pub fn eventually<T>(mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match check() {
            Err(_) if begun.elapsed() < PATIENCE / 2 => {
                std::thread::sleep((begun.elapsed() / 8).max(Duration::from_millis(100)));
            }
            outcome => return outcome.context("waited in vain"),
        }
    }
}

impl Installation {
    /// `dev up`'s own database becomes the template; neither region runs it afterwards.
    pub fn start() -> Result<Installation> {
        let files = tempfile::tempdir()?;
        let key = files.path().join("master.key");
        let created = Command::new(sixfold_binary()).args(["key", "init"]).arg(&key).output()?;
        ensure!(created.status.success(), "{created:?}");
        let options = Options::with(&[
            "--regions=east,west",
            &format!("--pg-version={OLD_VERSION}"),
            &format!("--master-key-file={}", key.display()),
            &format!("--backup=file://{}", files.path().join("backup").display()),
        ]);
        let dev = Cluster::up(options)?;
        let mut session = dev.connect()?;
        session.batch_execute(TABLES)?;
        let mut defaults = BTreeMap::new();
        for setting in WATCHED {
            defaults.insert(setting, value(&mut session, &format!("show {setting}"))?);
        }
        drop(session);
        let installation = Installation { dev, defaults, _files: files };
        installation.end_global(TEMPLATE)?;
        for region in Region::BOTH {
            installation.json(region, &format!("cluster stop {TEMPLATE}"))?;
        }
        Ok(installation)
    }

    fn dir(&self, region: Region) -> PathBuf {
        region_dir(&self.dev.data_dir(), region as usize, region.name())
    }

    pub fn control(&self, region: Region) -> Result<String> {
        control_of(&self.dir(region))
    }

    /// Each cluster has addresses of its own, so a region's clusters share one port.
    pub fn port(&self, region: Region) -> u16 {
        self.dev.writer_port() + 100 * region as u16
    }

    pub fn run(&self, region: Region, arguments: &[String]) -> Result<Output> {
        let mut command = Command::new(sixfold_binary());
        command.args(arguments).arg("--dir").arg(self.dir(region)).stdin(Stdio::null());
        command.output().context("run sixfold")
    }

    /// Runs a command that must succeed. No argument has a space.
    pub fn json(&self, region: Region, line: &str) -> Result<Value> {
        let arguments: Vec<String> = line.split(' ').chain(["--json"]).map(String::from).collect();
        let output = self.run(region, &arguments)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`sixfold {line}` failed in {}: {said}", region.name());
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The clusters or volumes in these regions, without the template.
    pub fn list(&self, regions: &[Region], noun: &str) -> Result<BTreeMap<Name, Value>> {
        let mut all = BTreeMap::new();
        for &region in regions {
            let listed = self.json(region, &format!("{noun} list"))?;
            let named = items(&listed[format!("{noun}s")]).filter(|item| item["name"] != TEMPLATE);
            all.extend(named.map(|item| (Name::new(region, text(&item["name"])), item.clone())));
        }
        Ok(all)
    }

    /// Removes the secondary region, if there is one, and then the primary.
    pub fn end_global(&self, name: &str) -> Result<()> {
        let status = self.json(Region::East, &format!("global status --name {name}"))?;
        let mut regions: Vec<&Value> = items(&status["regions"]).collect();
        regions.sort_by_key(|region| region["name"] == status["primary"]);
        for region in regions {
            let line = format!("global remove-region {} --name {name}", text(&region["name"]));
            self.json(Region::East, &line)?;
        }
        Ok(())
    }

    /// Deletes every cluster and volume but the template, each kind at once.
    pub fn delete_all(&self, regions: &[Region]) -> Result<()> {
        for (noun, option) in [("cluster", " --keep-volume"), ("volume", "")] {
            let names = self.list(regions, noun)?;
            std::thread::scope(|scope| {
                let delete = |name: &Name| {
                    let (region, line) =
                        (name.region, format!("{noun} delete {}{option}", name.text));
                    scope.spawn(move || self.json(region, &line).map(drop))
                };
                let threads: Vec<_> = names.keys().map(delete).collect();
                threads.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
            })?;
        }
        let left: Vec<Name> = self.list(regions, "volume")?.into_keys().collect();
        ensure!(left.is_empty(), "deleted volumes are still listed: {left:?}");
        Ok(())
    }

    /// Deletes the backups of deleted volumes, so that later seeds do not have to read them.
    pub fn remove_old_backups(&self, regions: &[Region]) -> Result<()> {
        for &region in regions {
            let status = self.json(region, "backup status")?;
            for volume in items(&status["volumes"]).filter(|volume| volume["deleted"] == true) {
                let id = text(&volume["id"]);
                self.json(region, &format!("backup delete {id} --yes --delete-snapshots --force"))?;
            }
        }
        Ok(())
    }
}
