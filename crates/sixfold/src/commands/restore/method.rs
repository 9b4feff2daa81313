//! Chooses between a lazy and an eager restore.

use backup::restore::lazy::{self, NotLazy};
use backup::restore::target;
use registry::{Client, VolumeInfo};

use super::Planned;
use super::args::MethodArgs;
use crate::engines::engine::POSTGRES;
use crate::output::progress::progress;
use crate::output::say;

/// Up to this size an eager restore takes about a second, and it checks every object first.
const EAGER_BYTES_MAX: u64 = 64 << 20;

impl Planned {
    /// Creates the volume; also returns whether it did so lazily.
    pub fn run_by(
        &self,
        method: &MethodArgs,
        control: &Client,
        name: &str,
    ) -> anyhow::Result<(VolumeInfo, bool)> {
        let (bucket, plan) = (&self.bucket, &self.plan);
        if method.lazy || (!method.eager && plan.image.page_bytes > EAGER_BYTES_MAX) {
            match lazy::restore(bucket, plan, POSTGRES, control, name, &mut progress()) {
                Err(error) if !method.lazy && error.is::<NotLazy>() => {
                    say(&format!("{error:#}; downloading everything first"));
                }
                restored => {
                    let volume = restored?;
                    say(&format!(
                        "the storage nodes go on downloading from {bucket}; see `sixfold volume files`"
                    ));
                    return Ok((volume, true));
                }
            }
        }
        Ok((target::restore(bucket, plan, POSTGRES, control, name, &mut progress())?, false))
    }
}
