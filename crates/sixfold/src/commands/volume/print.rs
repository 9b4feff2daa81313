//! Volumes as tables.

use std::collections::BTreeMap;

use admin::volumes::{Files, Group, Volume, notice};
use input::size;
use registry::Client;

use crate::cli::groups::GroupPage;
use crate::output::{row, table};

/// Volumes, a line each.
pub(super) fn list(control: &Client, volumes: &[Volume]) -> String {
    let clusters = control.observe_clusters().unwrap_or_default();
    let instances = clusters.iter().flat_map(|status| &status.cluster.instances);
    let names: BTreeMap<_, _> = instances.map(|record| (&record.process, &record.name)).collect();
    let mut rows =
        vec![row(["volume", "state", "writer", "groups", "live", "files", "log", "limit"])];
    rows.extend(volumes.iter().map(|v| {
        row([
            &v.name,
            &v.state,
            v.writer.as_ref().map_or("-", |daemon| names.get(daemon).copied().unwrap_or(daemon)),
            &v.groups.len().to_string(),
            &optional(v.live_bytes),
            &size::format(v.file_bytes),
            &size::format(v.log_bytes),
            &limit(v.limit_bytes),
        ])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    let notices = volumes.iter().filter_map(|of| notice(of.activation.as_ref()?, &of.name));
    out.extend(notices.map(|notice| notice + "\n"));
    out.trim_start().to_owned()
}

/// What `volume limit` has done.
pub(super) fn limit_change(name: &str, old: Option<u64>, new: Option<u64>) -> String {
    if old == new {
        format!("the size limit of volume {name} is {} already", limit(new))
    } else {
        format!("changed the size limit of volume {name} from {} to {}", limit(old), limit(new))
    }
}

fn limit(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "none".to_owned(), size::format)
}

/// One volume, without its groups.
pub(super) fn heading(control: &Client, volume: &Volume) -> String {
    let mut out = list(control, std::slice::from_ref(volume));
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
    out
}

/// What a volume's groups take on each node.
pub(super) fn groups(groups: &[Group], page: &GroupPage) -> String {
    let mut out = String::new();
    if !page.lists(groups.len()) {
        by_member(&mut out, groups);
        return out + "--groups FIRST-LAST lists the groups";
    }
    let mut rows = vec![row(["group", "member", "files", "log"])];
    for group in groups {
        rows.extend(group.members.iter().map(|m| {
            row([&group.id.to_string(), &m.node, &optional(m.file_bytes), &optional(m.log_bytes)])
        }));
    }
    table(&mut out, &rows);
    out
}

fn by_member(out: &mut String, groups: &[Group]) {
    let mut nodes: BTreeMap<&str, (usize, Option<u64>, Option<u64>)> = BTreeMap::new();
    for member in groups.iter().flat_map(|group| &group.members) {
        let (segments, files, log) = nodes.entry(&member.node).or_default();
        *segments += 1;
        *files = member.file_bytes.map(|bytes| bytes + files.unwrap_or(0)).or(*files);
        *log = member.log_bytes.map(|bytes| bytes + log.unwrap_or(0)).or(*log);
    }
    let mut rows = vec![row(["member", "segments", "files", "log"])];
    rows.extend(nodes.into_iter().map(|(node, (segments, files, log))| {
        row([node, &segments.to_string(), &optional(files), &optional(log)])
    }));
    table(out, &rows);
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
