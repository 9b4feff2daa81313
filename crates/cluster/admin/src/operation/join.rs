//! Makes a new cluster a member of a global database.

use crate::global::{self, NewRegion};
use anyhow::{Context as _, bail};
use registry::{Client, CreateGlobal};

use super::job::{Job, Pending};
use super::kind::{Kind, Retry, Step};
use crate::Progress;
use crate::front_end::FrontEnd;
use crate::records::operations::{Join, Operation};
use crate::volumes::lookup;

impl Kind for Join {
    type Output = ();

    const NAME: &str = "join";
    const TITLE: &str = "Joining the global cluster";
    const CREATES: bool = true;
    const STEPS: &[Step<Self>] =
        &[Step { name: "join the global database", run: join, retry: Retry::Limited }];

    fn stored(self) -> Operation {
        Operation::Join(self)
    }

    /// Only the RDS API has global clusters without members, and checks a new member against its record of one.
    fn check(&self, _: &FrontEnd, _: &str, _: &dyn Progress) -> anyhow::Result<()> {
        Ok(())
    }

    fn is_committed(&self, _: &Client, _: &str, _: usize) -> anyhow::Result<bool> {
        Ok(true)
    }

    fn can_run(&self, front: &FrontEnd) -> bool {
        front.region.is_some()
    }
}

fn join(request: &Join, job: &Job<'_>, (): &mut ()) -> anyhow::Result<()> {
    let (region, control) = job.front.region.clone().context("this process knows no region")?;
    let volume = job.name().to_owned();
    match (&request.primary, lookup(job.control, &volume)?) {
        (None, Some(own)) if own.initialized => {
            let name = request.global.clone();
            global::create(
                job.control,
                &CreateGlobal { name, volume, region, control, ..CreateGlobal::default() },
            )?;
            Ok(())
        }
        (None, _) => bail!(Pending("the first instance to create the database".to_owned())),
        (Some(_), Some(own)) if job.control.global_of(own.id, None)?.is_some() => Ok(()),
        // A region gets its volume and its membership in one change, so waiting would not help.
        (Some(_), Some(_)) => bail!(
            "volume {volume} does not belong to global database {}, from which this region may have been removed; to \
             join again, delete the cluster and create it anew",
            request.global
        ),
        (Some(primary), None) => {
            let change = NewRegion { name: region, control, volume: Some(volume) }.into_change();
            Client::new(primary).change_global(&request.global, &change)?;
            bail!(Pending("the primary region".to_owned()))
        }
    }
}
