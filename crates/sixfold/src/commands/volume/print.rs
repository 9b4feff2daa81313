//! Volumes as tables.

use admin::volumes::{Files, Volume, notice};
use input::size;

use crate::output::{row, table};

/// Volumes, a line each.
pub(super) fn list(volumes: &[Volume]) -> String {
    let mut rows =
        vec![row(["volume", "state", "writer", "groups", "live", "files", "log", "limit"])];
    rows.extend(volumes.iter().map(|v| {
        row([
            &v.name,
            &v.state,
            v.writer.as_deref().unwrap_or("-"),
            &v.groups.len().to_string(),
            &optional(v.live_bytes),
            &size::format(v.file_bytes),
            &size::format(v.log_bytes),
            &v.limit_bytes.map_or_else(|| "none".to_owned(), size::format),
        ])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    let notices = volumes.iter().filter_map(|of| notice(of.activation.as_ref()?, &of.name));
    out.extend(notices.map(|notice| notice + "\n"));
    out.trim_start().to_owned()
}

/// One volume in full.
pub(super) fn show(volume: &Volume) -> String {
    let mut out = list(std::slice::from_ref(volume));
    let line = format!(
        "\n{}, id {}, epoch {}, timeline {}, geometry epoch {}, group size {}\n",
        volume.engine,
        volume.id,
        volume.epoch,
        volume.timeline,
        volume.geometry_epoch,
        size::format(volume.group_bytes),
    );
    out.push_str(&line);
    let mut rows = vec![row(["group", "member", "files", "log"])];
    for group in &volume.groups {
        rows.extend(group.members.iter().map(|m| {
            row([&group.id.to_string(), &m.node, &optional(m.file_bytes), &optional(m.log_bytes)])
        }));
    }
    table(&mut out, &rows);
    out
}

fn optional(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "?".to_owned(), size::format)
}

/// Where a volume's pages are stored.
pub(super) fn files(files: &Files) -> String {
    let (shared, private) = (size::format(files.shared_bytes), size::format(files.private_bytes));
    let mut out = format!("volume {}: {shared} shared, {private} private\n", files.name);
    out.extend(files.dependency().map(|line| line + "\n"));
    let mut rows = vec![row(["NODE", "SHARED", "PRIVATE", "TO DOWNLOAD", "NOTE"])];
    for node in &files.nodes {
        let rebuilding = if node.rebuilding > 0 { "being rebuilt" } else { "" };
        let known = |text: String| if node.answers { text } else { "-".to_owned() };
        rows.push(row([
            &node.name,
            &known(size::format(node.shared_bytes)),
            &known(size::format(node.private_bytes)),
            &known(node.remote_objects.to_string()),
            node.problem.as_deref().unwrap_or(rebuilding),
        ]));
    }
    table(&mut out, &rows);
    out
}
