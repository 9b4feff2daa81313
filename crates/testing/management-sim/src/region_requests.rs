//! What users ask of a global database, through the real `admin` code.

use admin::clusters::{self, ModifyOptions};
use admin::declarations::Declared;
use admin::operation::{self, Join};
use admin::request::{self, NewCluster};
use admin::{FrontEnd, global};
use anyhow::{Context as _, ensure};
use registry::{CreateGlobal, GlobalDatabase};

use crate::region::{GLOBAL, Region};
use crate::requests::{Command, Traced};
use crate::trace::require;
use crate::world::{MAIN, below, choose, world};

pub fn database() -> GlobalDatabase {
    let regions = if world().has_two_regions { &Region::ALL[..] } else { &[Region::East] };
    GlobalDatabase::new(regions.iter().map(|region| region.control()).collect(), GLOBAL)
}

/// Lets a front end join a global database as this region.
pub fn in_region(mut front: FrontEnd, region: Region) -> FrontEnd {
    front.region = Some((region.name().to_owned(), region.address()));
    front
}

/// A command may know no more than that a region is the primary now, or was when it looked.
fn secondary() -> anyhow::Result<Region> {
    let view = database().status()?;
    let is_secondary = |region: &Region| region.name() != view.config.primary();
    Region::ALL.into_iter().find(is_secondary).context("there is no secondary")
}

impl Command {
    pub fn create_global(&self) -> anyhow::Result<()> {
        let request = CreateGlobal {
            name: GLOBAL.to_owned(),
            volume: MAIN.to_owned(),
            region: Region::East.name().to_owned(),
            control: Region::East.address(),
            ..CreateGlobal::default()
        };
        Ok(global::create(&self.control, &request).map(drop)?)
    }

    /// Creates the second region's cluster as the RDS API does.
    pub fn join_region(&self) -> anyhow::Result<()> {
        let control = Region::West.control();
        let front = in_region(FrontEnd::command(&control), Region::West);
        let join = Join { global: GLOBAL.to_owned(), primary: Some(Region::East.address()) };
        let mut request = request::Request {
            operation: Some(operation::check(&front, MAIN, join, &Traced)?),
            ..request::Request::default()
        };
        for name in clusters::free_names(&control, MAIN, 2)? {
            request.new_instances.push(clusters::instance_spec(name, None)?);
        }
        let new = NewCluster {
            name: MAIN.to_owned(),
            engine: self.control.observe_cluster(MAIN)?.cluster.engine,
            has_volume: true,
            is_secondary: true,
            ..NewCluster::default()
        };
        request.create(&front, &new, &Traced)?;
        if self.through_server {
            return Ok(());
        }
        operation::resume(&front, MAIN, &Traced).map(drop)
    }

    /// Runs a promotion, which has succeeded only if a writer of that region has had the volume open.
    fn promote(
        to: Region,
        promotion: impl FnOnce() -> anyhow::Result<global::Promoted>,
    ) -> anyhow::Result<()> {
        let done = promotion()?;
        let volume = done.view.status(to.name()).and_then(|own| own.volume);
        let has_written = volume.is_some_and(|volume| world().volumes[&volume].has_had_writer);
        let has_instances = done.view.primary_writer().is_some();
        require(has_written || !has_instances, "success-is-true", || {
            format!("{to:?} has had no writer")
        });
        Ok(())
    }

    pub fn switch_region() -> anyhow::Result<()> {
        let to = secondary()?;
        Command::promote(to, || global::switch_over(&database(), to.name(), &Traced))
    }

    /// The first failover goes to the secondary, if that can be found. Later ones may also name the primary.
    pub fn fail_over_region() -> anyhow::Result<()> {
        let is_first = !world().may_diverge;
        let to = is_first.then(secondary).and_then(Result::ok).or_else(|| choose(&Region::ALL));
        let to = to.context("there is no region")?;
        world().may_diverge = true;
        Command::promote(to, || global::fail_over(&database(), to.name(), |_| Ok(()), &Traced))
    }

    /// Removes the secondary, or else ends a global database that has none.
    pub fn remove_region() -> anyhow::Result<()> {
        let view = database().status()?;
        let region = if view.config.regions.len() > 1 { secondary()? } else { Region::East };
        // Without a whole copy, its cluster would be left with no volume, which only a user can put right.
        ensure!(global::is_seeded(&view, region.name()), "{region:?} is still being seeded");
        ensure!(view.config.regions.len() > 1 || !world().has_two_regions, "a region is joining");
        world().may_diverge = true;
        global::remove_region(&database(), region.name(), &Traced)?
            .wait_for_writer(&Traced)
            .map(drop)
    }

    /// Gives the first region's cluster new authentication rules. The second never gets any of its own.
    pub fn declare_rules(&self) -> anyhow::Result<()> {
        let (mut options, mut declared) = (ModifyOptions::default(), Declared::default());
        let number = below(1 << 30);
        declared.declaration.revision = number.to_string();
        declared.declaration.hba = vec![format!("host all user{number} all reject")];
        options.settings.declared = Some(declared);
        self.modify(&options).map(drop)
    }
}
