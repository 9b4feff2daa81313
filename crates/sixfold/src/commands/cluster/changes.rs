//! The line that says what a command has changed, above the cluster's tables.

use input::duration;

use super::args::{ModifyArgs, Target};
use crate::output::print_result;

/// Prints the line, unless JSON was asked for.
pub(super) fn announce(target: &Target, line: &str) -> anyhow::Result<()> {
    if target.of.list.json { Ok(()) } else { print_result(line) }
}

/// For `cluster reboot`.
pub(super) fn rebooted(target: &Target, instance: &str) -> String {
    format!("{} instance {instance}", if target.no_wait { "rebooting" } else { "rebooted" })
}

/// For `cluster modify-instance`.
pub(super) fn instance_modified(
    target: &Target,
    instance: &str,
    set: &[(String, String)],
    unset: &[String],
    class: Option<&str>,
) -> String {
    let mut changes = parameters(set, unset);
    changes.extend(class.map(|class| format!("set the class to {class}")));
    modified(target, &format!("instance {instance}"), &changes)
}

/// For `cluster modify`.
pub(super) fn cluster_modified(args: &ModifyArgs) -> String {
    let settings = &args.settings;
    let switch = |what: &str, is_on| format!("turned {what} {}", if is_on { "on" } else { "off" });
    let mut changes = parameters(&settings.set, &args.unset);
    let others = [
        settings.user.as_ref().map(|user| format!("set the user to {user}")),
        settings.password_file.as_ref().map(|_| "set the password".to_owned()),
        settings.class.as_ref().map(|class| format!("set the class to {class}")),
        settings.auto_pause.map(|idle| format!("set auto-pause to {}", duration::in_days(idle))),
        args.no_auto_pause.then(|| switch("auto-pause", false)),
        settings.write_forwarding.map(|is_on| switch("write forwarding", is_on)),
        settings.backup_retention.map(|_| "set the backup's retention".to_owned()),
        settings.pooler.map(|is_on| switch("the pooler", is_on)),
        settings.pooler_connections.map(|limit| format!("set the pooler's connections to {limit}")),
        settings.declare.as_ref().map(|_| "set the declaration".to_owned()),
        args.drop_unreadable.then(|| "removed any unreadable options".to_owned()),
    ];
    changes.extend(others.into_iter().flatten());
    modified(&args.target, &format!("cluster {}", args.target.of.name), &changes)
}

fn parameters(set: &[(String, String)], unset: &[String]) -> Vec<String> {
    let set = set.iter().map(|(name, value)| format!("set {name} to {value}"));
    set.chain(unset.iter().map(|name| format!("unset {name}"))).collect()
}

fn modified(target: &Target, subject: &str, changes: &[String]) -> String {
    if changes.is_empty() {
        return format!("no change to {subject} was given");
    }
    let verb = if target.no_wait { "modifying" } else { "modified" };
    format!("{verb} {subject}: {}", changes.join(", "))
}
