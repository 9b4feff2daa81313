//! The status for people: short tables, aligned.

use admin::status::{Instance, Report};
use registry::InstanceFitness;

use crate::output::{row, table};

/// A replica that is less behind has no hold to speak of.
const HOLD_SHOWN_MS: u64 = 2_000;

/// The report as text.
pub(crate) fn text(report: &Report) -> String {
    let mut out = String::new();
    let volume = &report.volume;
    let number = |n: Option<u64>| n.map_or_else(|| "?".to_owned(), |n| n.to_string());
    let lsn = |lsn: &Option<String>| lsn.clone().unwrap_or_else(|| "?".to_owned());
    let line = format!(
        "volume {}: {}; epoch {}, timeline {}, VCL {}, VDL {}, low-water mark {}\n",
        volume.name,
        volume.state,
        number(volume.epoch),
        number(volume.timeline.map(u64::from)),
        lsn(&volume.vcl),
        lsn(&volume.vdl),
        lsn(&volume.low_water_mark),
    );
    out.push_str(&line);
    out.extend(volume.problem.iter().map(|problem| format!("{problem}\n")));
    let inactive =
        volume.activation.as_ref().and_then(|known| admin::volumes::notice(known, &volume.name));
    out.extend(inactive.map(|notice| notice + "\n"));
    if let (Some(writer), Some(reader)) = (&report.endpoints.writer, &report.endpoints.reader) {
        out.push_str(&format!("writer endpoint {writer}, reader endpoint {reader}\n"));
    }
    let mut rows = vec![row(["process", "role", "az", "pid", "address", "state"])];
    rows.extend(report.processes.iter().map(|p| {
        let az = p.az.as_deref().unwrap_or("-");
        row([&p.name, &p.role, az, &optional(p.pid), &p.address, p.node_state.unwrap_or(&p.state)])
    }));
    table(&mut out, &rows);
    for process in &report.processes {
        let errors = process.last_error.iter();
        out.extend(errors.map(|error| format!("last error of {}: {error}\n", process.name)));
    }
    let mut rows = vec![row(["group", "member", "SCL", "state"])];
    for group in &report.groups {
        rows.extend(group.members.iter().map(|m| {
            row([&group.id.to_string(), &m.node, m.scl.as_deref().unwrap_or("-"), &m.state])
        }));
        rows.extend(group.joining.iter().map(|m| {
            let state = format!("joining, {}", m.state);
            row([&group.id.to_string(), &m.node, m.scl.as_deref().unwrap_or("-"), &state])
        }));
    }
    table(&mut out, &rows);
    instances(&mut out, &report.instances);
    out
}

/// A table of instances.
pub(crate) fn instances(out: &mut String, instances: &[Instance]) {
    let head = ["instance", "role", "endpoint", "postgres", "daemon", "replayed", "lag", "state"];
    let mut rows = vec![row(head)];
    rows.extend(instances.iter().map(|i| {
        let (pid, daemon) = (optional(i.pid), optional(i.daemon_pid));
        let replayed = i.replay_lsn.as_deref().unwrap_or("-");
        let lag = i.lag_ms.map_or_else(|| "-".to_owned(), |lag| format!("{lag} ms"));
        row([&i.name, &i.role, &i.endpoint, &pid, &daemon, replayed, &lag, &i.state])
    }));
    table(out, &rows);
    for Instance { name, hold, waiting_for, fitness, .. } in instances {
        if let Some(found) = fitness {
            let verdict = if found.is_unfit { "is unfit" } else { "cannot serve everything" };
            let causes = InstanceFitness::summarize(&found.causes);
            out.extend(causes.map(|causes| format!("{name} {verdict}: {causes}\n")));
            out.extend(found.older_release.iter().map(|note| format!("{name}: {note}\n")));
        }
        if let Some(hold) = hold.as_ref().filter(|hold| hold.behind_ms >= HOLD_SHOWN_MS) {
            out.push_str(&format!("{name} {}; {}\n", hold.describe_lag(), hold.describe_cost()));
        }
        if let Some(obstacle) = waiting_for {
            let (reason, remedy) = (&obstacle.reason, &obstacle.remedy);
            out.push_str(&format!("{name} is still starting: {reason}; {remedy}\n"));
        }
    }
}

fn optional(number: Option<u32>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}
