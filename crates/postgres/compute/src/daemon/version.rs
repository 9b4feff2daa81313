//! Finds the instance's volume, and the programs of its PostgreSQL version.
//!
//! - D120: the volume decides the version. The instance's options apply only to a volume that it creates.

use anyhow::Context as _;
use daemon::lifecycle::look_up;
use pgwal::Version;
use registry::{EngineVersion, VolumeInfo, WithEngine};

use crate::daemon::host::Host;
use crate::daemon::options::ComputeOptions;
use crate::server::programs;

const ENGINE: &str = "postgresql";

/// Finds the volume, and sets the host up for its version. Only a writer creates a volume.
pub(crate) fn find_volume(host: &mut Host<'_>) -> anyhow::Result<VolumeInfo> {
    let (given, name) = (&host.config.pg_bin, &host.config.volume);
    let (configured, wanted) =
        (programs::release(given)?.version, ComputeOptions::current().pg_version);
    let new = EngineVersion::new(ENGINE, &wanted.unwrap_or(configured).to_string());
    let WithEngine { volume, engine } = look_up(&*host, &new)?;
    ComputeOptions { installation: Some(volume.cluster), ..ComputeOptions::current() }.install();
    let supported = engine.version.parse::<Version>().ok().filter(|_| engine.name == ENGINE);
    let version = supported.with_context(|| {
        format!(
            "volume {name} belongs to {engine}, but this instance runs PostgreSQL 15, 16, 17 or 18; start a \
             {engine} instance for it, or choose another --volume"
        )
    })?;
    if wanted.is_some_and(|wanted| wanted != version) {
        tracing::warn!(
            "volume {name} belongs to {engine}; --pg-version applies only to a new volume"
        );
    }
    host.server.pg_bin = match version == configured {
        true => given.clone(),
        false => programs::find(version, None)
            .with_context(|| format!("volume {name} belongs to {engine}"))?,
    };
    programs::check_imports(&host.server.pg_bin, version)?;
    host.instance = host.instance.with_version(version.major());
    Ok(volume)
}
