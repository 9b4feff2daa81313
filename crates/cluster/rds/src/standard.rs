//! The standard backend: the same operations as the command line's, from `admin`.

use std::sync::{Arc, Mutex, PoisonError};

use admin::backups::{ClusterBackup, DeletedBackup};
use admin::clusters::{self, Unchecked};
use admin::restore::{Method, Planned};
use admin::{Log, snapshots, volumes};
use backup::bucket::Store;
use backup::{Location, Target, catalog};
use registry::{Client, EngineVersion, MasterUser, Parameters, VolumeInfo};
use types::VolumeId;

use crate::{Backend, Point, Time};

/// The engines of this build, and the backup that the control plane names.
pub struct StandardBackend {
    control: Client,
    /// The bucket that was used last, and its URL.
    bucket: Mutex<Option<(String, Arc<Store>)>>,
}

impl StandardBackend {
    /// For the installation of this control plane.
    #[must_use]
    pub fn new(control: Client) -> StandardBackend {
        StandardBackend { control, bucket: Mutex::default() }
    }

    fn location(&self) -> anyhow::Result<Location> {
        admin::backups::own_location(&self.control)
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

impl Backend for StandardBackend {
    fn is_standard(&self) -> bool {
        true
    }

    fn master_user(
        &self,
        engine: &EngineVersion,
        name: &str,
        password: &str,
    ) -> anyhow::Result<MasterUser> {
        clusters::master_user(engine, name, password)
    }

    fn check_parameters(&self, engine: &EngineVersion, all: &Parameters) -> anyhow::Result<()> {
        clusters::check_parameters(engine, all, Unchecked::Refuse)
    }

    fn restorable(&self, volume: VolumeId) -> anyhow::Result<Vec<(Time, Time)>> {
        let mut index = catalog::newest_index(&*self.bucket()?, volume)?;
        if let Some((index, state)) = index.as_mut().zip(self.control.backup().ok()) {
            admin::backups::extend_to_reported_time(index, &state.archivers);
        }
        let times =
            index.iter().flat_map(backup::Index::intervals).filter_map(|interval| interval.times);
        Ok(times.collect())
    }

    fn periods(&self, volumes: &[VolumeId]) -> anyhow::Result<Vec<(Time, Time, VolumeId)>> {
        let all = admin::backups::restorable(&self.control, &*self.bucket()?, volumes)?;
        Ok(all.iter().map(|of| (of.from, of.through, of.volume)).collect())
    }

    fn delete_backup(&self, cluster: &ClusterBackup) -> anyhow::Result<Vec<DeletedBackup>> {
        cluster.delete(&self.control, &*self.bucket()?, &Log)
    }

    fn request_snapshot(&self, volume: VolumeId, name: &str, wanted: bool) -> anyhow::Result<()> {
        admin::backups::wait_for_directory(&self.control, &self.location()?);
        catalog::request_snapshot(&*self.bucket()?, volume, name, wanted)?;
        // Without this the archiver takes minutes to look. The reconciler repeats a request until it is answered.
        self.control.request_backup(volume).ok();
        if !wanted {
            admin::backups::free_unused(&self.control, &*self.bucket()?, volume, &Log)?;
        }
        Ok(())
    }

    fn snapshot_time(&self, volume: VolumeId, name: &str) -> anyhow::Result<Option<Time>> {
        Ok(catalog::settled_snapshot(&*self.bucket()?, volume, name)?.map(|image| image.through))
    }

    fn restore(&self, source: VolumeId, point: &Point, name: &str) -> anyhow::Result<VolumeInfo> {
        let target = match point {
            Point::Latest => Target::Latest,
            Point::Time(time) => Target::Time(*time),
            Point::Snapshot(snapshot) => Target::Snapshot(snapshot.clone()),
        };
        let planned = Planned::new(
            Some(&self.control),
            &self.location()?,
            &source.to_string(),
            &target,
            &Log,
        )?;
        Ok(planned.run(&self.control, name, Method::Automatic, &Log)?.volume)
    }

    fn clone_volume(&self, source: &VolumeInfo, name: &str) -> anyhow::Result<()> {
        volumes::clone(&self.control, source, name, &Log).map(drop)
    }

    fn snapshots(&self) -> anyhow::Result<Vec<snapshots::Backup>> {
        snapshots::all(&*self.bucket()?)
    }
}
