//! Puts the audit trail's internal names into the words of the command line. Only the text has these, and not the JSON.

use registry::audit::{Difference, Entry};
use registry::sizes::Size;

/// Who has acted, and from where.
pub(super) fn actor(Entry { who, via, from, .. }: &Entry) -> String {
    let Some(via) = via else { return format!("{who} from {from}") };
    // A control host acts for others with its API server's identity.
    match via.strip_prefix("admin/api-").filter(|host| host.starts_with("host")) {
        Some(host) => {
            let host = host.strip_prefix("host-").unwrap_or(host);
            // If the caller's own address is known, the other one is only that host's.
            let from = if who.contains(" at ") { String::new() } else { format!(" from {from}") };
            format!("{who}{from} through {host}")
        }
        None => format!("{who} via {via} from {from}"),
    }
}

/// The entry with a command's arguments named as they are typed. `root` is the command line's definition.
pub(super) fn with_typed_arguments(entry: &Entry, root: &clap::Command) -> Entry {
    let mut entry = entry.clone();
    let command = entry.action.strip_prefix("sixfold ").and_then(|words| {
        words.split(' ').try_fold(root, |command, word| command.find_subcommand(word))
    });
    let Some(command) = command else { return entry };
    for change in &mut entry.changes {
        let id = change.field.replace('-', "_");
        let argument = command.get_arguments().find(|argument| argument.get_id() == id.as_str());
        if id == "part" {
            let is_endpoint = command.get_name().ends_with("endpoint");
            change.field = if is_endpoint { "endpoint" } else { "instance" }.to_owned();
        } else if let Some(long) = argument.and_then(clap::Arg::get_long)
            && change.new.is_none()
        {
            change.field = format!("--{long}");
        }
    }
    entry
}

/// `instance reports of cluster main` for `cluster main: instances.reports`, and likewise for an endpoint.
pub(super) fn part(subject: &str) -> Option<String> {
    let (cluster, path) = subject.split_once(": ").filter(|_| subject.starts_with("cluster "))?;
    match path.split_once('.')? {
        ("instances", name) if !name.contains('.') => Some(format!("instance {name} of {cluster}")),
        ("endpoints", name) if !name.contains('.') => Some(format!("endpoint {name} of {cluster}")),
        _ => None,
    }
}

/// A change whose stored form would mean nothing to a reader.
pub(super) fn change(Difference { field, old, new }: &Difference) -> Option<String> {
    if let Some(instance) = field.strip_suffix(".reboots") {
        return Some(format!("reboot of {}", part(instance)?));
    }
    let sizes = [(".sixfold.wanted_size", "size of its class"), (".sixfold.instance_size", "size")];
    let (instance, what) =
        sizes.iter().find_map(|(end, what)| Some((field.strip_suffix(end)?, what)))?;
    let size = |value: &Option<String>| match value {
        Some(text) => Size::decode(text).map(|size| size.to_string()),
        None => Some("(none)".to_owned()),
    };
    Some(format!("{}: {what}: {} -> {}", part(instance)?, size(old)?, size(new)?))
}
