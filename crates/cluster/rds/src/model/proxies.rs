//! Finds DB proxies, and keeps each in step with its cluster's pooler (rule A11).

use admin::Log;
use admin::pooler::Change;
pub(crate) use admin::records::proxies::{Endpoint, Proxy, all};
use admin::records::store::Stored;
use admin::request::Request;
use registry::pooling::Pooler;
use registry::{Client, ClusterStatus};

use super::names::PROXY;
use crate::errors::refused;
use crate::{Api, Result};

/// By its name or its id.
pub(crate) fn find(control: &Client, given: &str) -> Result<Stored<Proxy>> {
    let is_it = |proxy: &Stored<Proxy>| {
        proxy.value.name.eq_ignore_ascii_case(given) || proxy.value.id == given
    };
    all(control)?.into_iter().find(is_it).ok_or_else(|| PROXY.not_found(given))
}

/// Gives a cluster's pooler what its proxy requires, from both records as they are now.
pub(crate) fn align_pooler(api: &Api, cluster: &str) -> Result<ClusterStatus> {
    let request = Request { pooler: Some(Change::FollowProxy), ..Request::default() };
    let (status, _) = request.modify_latest(&api.front, cluster, &Log).map_err(refused)?;
    Ok(status)
}

/// Finishes the requests that were cut short between the two records, and corrects what release 0.4.0 has stored.
pub(crate) fn reconcile(api: &Api, clusters: &[ClusterStatus]) -> Result<()> {
    if clusters.iter().all(|status| Pooler::of(&status.cluster).is_none()) {
        return Ok(());
    }
    let proxies = all(&api.control)?;
    for proxy in &proxies {
        let Some(ClusterStatus { cluster, .. }) = proxy.value.cluster(clusters) else { continue };
        let differs = Change::FollowProxy.applied(cluster, &proxies) != Pooler::of(cluster)
            || proxy.value.clone().adopt_settings(clusters);
        if differs
            && !crate::state::is_being_removed(cluster)
            && let Err(error) = reconcile_one(api, proxy.clone(), &cluster.name)
        {
            tracing::warn!(%error, cluster = cluster.name, "cannot apply a proxy's settings yet");
        }
    }
    Ok(())
}

fn reconcile_one(api: &Api, mut proxy: Stored<Proxy>, cluster: &str) -> Result<()> {
    // This status is newer than the proxy's record, so that never gets older settings than it has.
    let status = align_pooler(api, cluster)?;
    if proxy.value.adopt_settings(&[status]) {
        proxy.save(&api.control)?;
    }
    Ok(())
}
