//! A host's part of `sixfold dns enable`.

use std::sync::Arc;

use anyhow::ensure;
use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;

use super::context::{Context, respond};
use crate::host::domain;
use crate::host::plan::Plan;
use crate::host::server_ca::{PublicCa, ServerCa};
use crate::services::manager::Manager;
use crate::services::systemd;

pub(crate) fn routes() -> Router<Arc<Context>> {
    let show = |State(context)| respond(context, show);
    let add = |State(context), Json(ca)| respond(context, move |context| add(context, &ca));
    Router::new().route("/host/domain", get(show).post(add))
}

/// This host's domain. It fails if the host could not serve one, so that the command stops before any change.
fn show(context: &Context) -> anyhow::Result<Option<PublicCa>> {
    let plan = Plan::read(&context.paths.join_file())?;
    if let Some(host) = plan.hosts.iter().find(|host| host.address == context.address) {
        domain::check_port(&context.paths, host)?;
    }
    Ok(plan.server_ca.as_ref().map(ServerCa::public))
}

fn add(context: &Context, ca: &ServerCa) -> anyhow::Result<()> {
    ensure!(
        show(context)?.is_none_or(|known| known == ca.public()),
        "this host has another domain, or another CA for it"
    );
    context.update_join_file(|plan| plan["server_ca"] = json!(ca))?;
    let is_server = domain::write_files(&context.paths, context.address)?;
    // `sixfold services run` finds the new service by itself.
    if is_server && context.manager == Manager::Systemd {
        systemd::start_added("dns")?;
    }
    Ok(())
}
