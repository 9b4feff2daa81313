//! Engines, backup and restore for the RDS API, by the same code as the commands.

use std::sync::{Arc, Mutex, PoisonError};

use admin::Terminal;
use admin::restore::{Method, Planned};
use anyhow::Context as _;
use backup::bucket::Store;
use backup::{Location, Target, catalog};
use rds::{Backend, Point, Time};
use registry::{Client, EngineVersion, MasterUser, Parameters, VolumeInfo};
use types::VolumeId;

use crate::output::progress::progress;
use admin::engines::{BACKUP_HOOKS, pages_changed_by_restore};

pub(super) struct Local {
    control: Client,
    /// The bucket that was used last, and its URL.
    bucket: Mutex<Option<(String, Arc<Store>)>>,
}

impl Local {
    pub fn new(control: Client) -> Local {
        Local { control, bucket: Mutex::default() }
    }

    fn location(&self) -> anyhow::Result<Location> {
        let config = self.control.backup()?.config.context(crate::cli::backup::OFF)?;
        config.url.parse().map_err(anyhow::Error::msg)
    }

    fn bucket(&self) -> anyhow::Result<Arc<Store>> {
        let location = self.location()?;
        let mut last = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, bucket)) = last.as_ref().filter(|(url, _)| *url == location.to_string()) {
            return Ok(Arc::clone(bucket));
        }
        let bucket = Arc::new(Store::open(&location)?);
        *last = Some((location.to_string(), Arc::clone(&bucket)));
        Ok(bucket)
    }
}

impl Backend for Local {
    fn master_user(
        &self,
        engine: &EngineVersion,
        name: &str,
        password: &str,
    ) -> anyhow::Result<MasterUser> {
        agent::master_user(engine, name, password)
    }

    fn check_parameters(&self, engine: &EngineVersion, all: &Parameters) -> anyhow::Result<()> {
        match admin::engines::of(engine).check_parameters(engine, all)? {
            engine::ParameterCheck::ProgramsMissing(error) => {
                Err(error.context("the API server needs the engine's programs to check parameters"))
            }
            _ => Ok(()),
        }
    }

    fn restorable(&self, volume: VolumeId) -> anyhow::Result<Vec<(Time, Time)>> {
        let index = catalog::newest_index(&*self.bucket()?, volume)?;
        let times =
            index.iter().flat_map(backup::Index::intervals).filter_map(|interval| interval.times);
        Ok(times.map(|(from, to)| (Time(from.0), Time(to.0))).collect())
    }

    fn request_snapshot(&self, volume: VolumeId, name: &str, wanted: bool) -> anyhow::Result<()> {
        catalog::request_snapshot(&*self.bucket()?, volume, name, wanted)
    }

    fn snapshot_time(&self, volume: VolumeId, name: &str) -> anyhow::Result<Option<Time>> {
        Ok(catalog::settled_snapshot(&*self.bucket()?, volume, name)?
            .map(|image| Time(image.through.0)))
    }

    fn restore(&self, source: VolumeId, point: &Point, name: &str) -> anyhow::Result<VolumeInfo> {
        let target = match point {
            Point::Latest => Target::Latest,
            Point::Time(time) => Target::Time(backup::Time(time.0)),
            Point::Snapshot(snapshot) => Target::Snapshot(snapshot.clone()),
        };
        let planned = Planned::new(
            Some(&self.control),
            &self.location()?,
            &source.to_string(),
            &target,
            &Terminal,
        )?;
        Ok(planned.run(&self.control, name, Method::Automatic, &Terminal)?.volume)
    }

    fn clone_volume(&self, source: &VolumeInfo, name: &str) -> anyhow::Result<()> {
        let engine = (BACKUP_HOOKS, &pages_changed_by_restore()[..]);
        backup::restore::clone::clone(&self.control, source, name, engine, &mut progress())
            .map(drop)
    }
}
