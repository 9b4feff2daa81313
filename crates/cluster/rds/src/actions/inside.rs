//! What an instance's own daemon is asked for: its log files, and the history of its sessions.

use registry::scope::Level;
use registry::{Client, ClusterRecord, InstanceRecord};
use serde_json::{Value, json};

use super::action::{Action, action};
use super::listing::{self, Listing};
use crate::protocol::error::require;
use crate::state::State;
use crate::{Error, Params, Result};

const INSTANCE: &str = "DBInstanceIdentifier";
const LINES_DEFAULT: u32 = 10_000;

pub(super) const ACTIONS: &[Action] = &[
    action(
        "DescribeDBLogFiles",
        list,
        &[INSTANCE, "FilenameContains FileLastWritten FileSize", listing::PARAMETERS],
    ),
    action("DownloadDBLogFilePortion", download, &[INSTANCE, "LogFileName Marker NumberOfLines"]),
];

const LISTING: Listing =
    Listing { name: "DescribeDBLogFiles", order: &["LogFileName"], filters: &[] };

fn ask(state: &State<'_>, given: &str, path: &str, query: &[(&str, String)]) -> Result<Value> {
    let (status, at) = state.instance(given)?;
    ask_daemon(state.control, &status.cluster, &status.cluster.instances[at], path, query)
}

fn ask_daemon(
    control: &Client,
    cluster: &ClusterRecord,
    instance: &InstanceRecord,
    path: &str,
    query: &[(&str, String)],
) -> Result<Value> {
    let not_ready = |why: String| {
        Error::new("DBInstanceNotReady", format!("DB instance {}: {why}", instance.name))
    };
    let name = cluster.volume_name();
    let volume = control.volumes_in_brief()?.into_iter().find(|volume| volume.name == name);
    let heard = volume.map(|volume| control.instances(volume.id)).transpose()?;
    let mut beats = heard.iter().flatten().map(|heard| &heard.heartbeat);
    let beat = beats.find(|beat| {
        beat.name == instance.process && beat.state() != registry::InstanceState::Stopped
    });
    let beat = beat.ok_or_else(|| {
        not_ready("it is not running; if its cluster is paused, connect to wake it".to_owned())
    })?;
    insight::ask(beat, path, query, None).map_err(|error| not_ready(format!("{error:#}")))
}

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    let files = ask(state, params.required(INSTANCE)?, "/logs", &[])?;
    let (since, size) =
        (params.number("FileLastWritten", 0..=u64::MAX)?, params.number("FileSize", 0..=u64::MAX)?);
    let is_wanted = |file: &&Value| {
        let name = file["name"].as_str().unwrap_or_default();
        file["written_ms"].as_u64() >= since
            && file["bytes"].as_u64() > size
            && params.text("FilenameContains").is_none_or(|part| name.contains(part))
    };
    let describe = |file: &Value| json!({ "LogFileName": file["name"], "LastWritten": file["written_ms"], "Size": file["bytes"] });
    LISTING.page(params, files.as_array().into_iter().flatten().filter(is_wanted).map(describe))
}

fn download(state: &State<'_>, params: &Params) -> Result<Value> {
    let (name, lines) =
        (params.required("LogFileName")?, params.number("NumberOfLines", 0..=u32::MAX)?);
    let lines = lines.filter(|lines| *lines > 0).unwrap_or(LINES_DEFAULT);
    let mut query = vec![("name", name.to_owned()), ("lines", lines.to_string())];
    let from = params.parsed("Marker", "0 or the Marker of an earlier response", |marker| {
        marker.parse::<u64>().ok()
    })?;
    query.extend(from.map(|from| ("from", from.to_string())));
    let piece = ask(state, params.required(INSTANCE)?, "/logs", &query)?;
    require(!piece.is_null(), || {
        Error::new(
            "DBLogFileNotFoundFault",
            format!("there is no log file `{name:.200}`; see DescribeDBLogFiles"),
        )
    })?;
    Ok(
        json!({ "LogFileData": piece["text"], "Marker": piece["next"].to_string(), "AdditionalDataPending": piece["has_more"] }),
    )
}

/// What an instance has done in the last so many seconds, for the console and for `sixfold insight`. A caller who has
/// only the level `read` on the cluster does not get the statements' text.
///
/// # Errors
/// When the instance is not running, or does not answer.
pub fn instance_report(
    control: &Client,
    cluster: &ClusterRecord,
    instance: &InstanceRecord,
    seconds: u64,
    level: Level,
) -> Result<Value> {
    let query = [("seconds", seconds.to_string())];
    let mut report = ask_daemon(control, cluster, instance, "/insight", &query)?;
    if level < Level::Operate {
        remove_text(&mut report);
    }
    Ok(report)
}

fn remove_text(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_text),
        Value::Object(fields) => {
            fields.remove("text");
            fields.values_mut().for_each(remove_text);
        }
        _ => {}
    }
}
