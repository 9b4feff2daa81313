//! What `sixfold global` prints.

use admin::global::{Report, Unreplicated, format_ms};
use registry::{GlobalView, local_names};
use serde_json::{Value, json};

use crate::output::{row, table};

pub(super) fn json(view: &GlobalView) -> Value {
    json!(Report::new(view))
}

/// A region reports only its writer's daemon, from which the instance's name follows if the cluster `is_local`.
pub(super) fn writer_name(daemon: &str, is_local: bool) -> String {
    local_names::of_daemon(daemon).filter(|_| is_local).unwrap_or_else(|| daemon.to_owned())
}

pub(super) fn text(view: &GlobalView, is_local: bool) -> String {
    let Report { name, primary, term, rpo_limit_ms, regions, .. } = Report::new(view);
    let limit = rpo_limit_ms.map_or_else(|| "off".to_owned(), format_ms);
    let mut out =
        format!("global database {name}: primary {primary}, term {term}, RPO limit {limit}\n");
    let mut rows =
        vec![row(["region", "role", "state", "durable", "lag", "rpo", "writer", "replicas"])];
    let mut notes = String::new();
    let is_encrypted = regions.iter().any(|region| region.encrypted == Some(true));
    for region in regions {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        rows.push(row([
            &region.name,
            region.role,
            region.state,
            &or_dash(region.durable_lsn),
            &or_dash(region.lag_ms.map(format_ms)),
            &or_dash(region.rpo_ms.map(format_ms)),
            &or_dash(
                region
                    .writer
                    .filter(|writer| writer.ready)
                    .map(|writer| writer_name(&writer.name, is_local)),
            ),
            &region.replicas.to_string(),
        ]));
        let copied = region.seeded_bytes.map(|bytes| format!("{} MB copied so far", bytes >> 20));
        let kept = region.unreplicated.iter().map(
            |Unreplicated { volume, after_lsn, end_lsn, .. }| {
                format!("volume {volume} has its unreplicated log, from {after_lsn} to {end_lsn}")
            },
        );
        let plain = (is_encrypted && region.encrypted == Some(false))
            .then(|| "its copy is not encrypted; run `sixfold key enable` there".to_owned());
        for note in copied.into_iter().chain(region.problem).chain(plain).chain(kept) {
            notes += &format!("{}: {note}\n", region.name);
        }
    }
    table(&mut out, &rows);
    format!("{out}\n{notes}")
}

/// One line about a region's own part in its global database.
pub(crate) fn summary(view: &GlobalView) -> Option<String> {
    let Report { name, regions, .. } = Report::new(view);
    let own = regions.into_iter().find(|region| region.name == view.region)?;
    let rpo = own.rpo_ms.map_or_else(String::new, |ms| format!(", RPO {}", format_ms(ms)));
    let (region, state) = (own.name, own.state);
    Some(format!(
        "region {region} of global database {name}: {state}{rpo}; see `sixfold global status --name {name}`"
    ))
}
