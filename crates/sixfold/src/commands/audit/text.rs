//! Entries of the audit trail as text: a title, and a line for each value that has changed.
//!
//! What was created or deleted as a whole gets one line, with its main values. Which values those are depends on their
//! fields alone, and not on the entry's title.

use backup::Time;
use clap::CommandFactory as _;
use registry::audit::{Difference, Entry};

use super::wording;
use crate::cli::Cli;
use crate::output::printable;

/// The steps of one command are at most so far apart.
const STEPS_WITHIN_US: i64 = 600_000_000;
/// The fields of a new or deleted thing that the installation has chosen, or that its title repeats.
const DETAILS: [&str; 16] = [
    "created",
    "endpoints.reader",
    "endpoints.writer",
    "engines",
    "epoch",
    "id",
    "listener",
    "listeners",
    "phase",
    "process",
    "reboots",
    "reserved",
    "sixfold.alias",
    "sixfold.user_id",
    "slot",
    "transition",
];
/// The fields that are left out while they have this value, which is their default.
const DEFAULTS: [(&str, &str); 6] = [
    ("external", "false"),
    ("read_only", "false"),
    ("secondary", "false"),
    ("sixfold.follows_rules", "true"),
    ("write_forwarding.global", "false"),
    ("write_forwarding.local", "false"),
];
/// The commands whose change the control store calls `cluster modify`.
const MODIFICATIONS: [&str; 5] =
    ["modify-instance", "reboot", "remove-endpoint", "remove-instance", "set-endpoint"];

/// `entries` are oldest first.
pub(super) fn describe(entries: &[Entry]) -> String {
    let (mut joined, root) = (Vec::<Entry>::new(), Cli::command());
    for entry in entries.iter().map(|entry| wording::with_typed_arguments(entry, &root)) {
        match joined.last_mut().filter(|first| is_close_to(&entry, first)) {
            Some(first) if is_step_of(&entry, first) => {
                first.run = first.run.or(entry.run);
                first.changes.extend(entry.changes);
            }
            Some(first) if is_command_of(&entry, first) => {
                (first.action, first.run) = (entry.action, entry.run);
                first.changes.extend(entry.changes);
            }
            _ => joined.push(entry),
        }
    }
    joined.iter().flat_map(lines).map(|line| printable(&line) + "\n").collect()
}

/// Whether an entry is a further step of a deletion, or the result of the command that has made the change before it.
fn is_step_of(entry: &Entry, first: &Entry) -> bool {
    let is_same_action = match entry.action.strip_prefix("sixfold ") {
        Some(command) => first.action.starts_with(&format!("{command} ")),
        None => entry.action == first.action && entry.action.contains(" delete "),
    };
    is_same_action && entry.result == first.result
}

/// Whether an entry is the result of the command that has caused the one before it, which has a less telling title.
fn is_command_of(entry: &Entry, first: &Entry) -> bool {
    let Some(command) = entry.action.strip_prefix("sixfold ").filter(|_| first.run.is_none())
    else {
        return false;
    };
    // A refused request has its method and path as its title.
    if let Some(why) = first.result.strip_prefix("refused: ") {
        return first.action.contains(" /")
            && entry.result.starts_with("failed")
            && entry.result.contains(why);
    }
    let is_its_change = match command.strip_prefix("cluster ") {
        Some(verb) => MODIFICATIONS.contains(&verb) && first.action.starts_with("cluster modify "),
        None => {
            command == "failover"
                && first.action.starts_with("volume modify ")
                && first.changes.iter().any(|change| change.field.ends_with("writer"))
        }
    };
    is_its_change && entry.result == first.result
}

/// Whether two entries may belong to one command.
fn is_close_to(entry: &Entry, first: &Entry) -> bool {
    (&entry.who, &entry.via, &entry.cluster) == (&first.who, &first.via, &first.cluster)
        && entry.time_us.saturating_sub(first.time_us) <= STEPS_WITHIN_US
}

fn lines(entry: &Entry) -> Vec<String> {
    let actor = wording::actor(entry);
    let cluster = entry.cluster.as_ref().map(|name| format!(" [{name}]")).unwrap_or_default();
    let (time, Entry { action, result, .. }) = (Time(entry.time_us), entry);
    let mut lines = vec![format!("{time}  {actor}: {action}{cluster}: {result}")];
    let mut rest = Vec::from_iter(&entry.changes);
    // The shortest first, so that a new cluster includes its instances.
    let mut wholes = Vec::from_iter(entry.changes.iter().filter_map(whole));
    wholes.sort_by_key(|(prefix, _)| prefix.len());
    for (prefix, is_new) in wholes {
        let is_part = |change: &&Difference| {
            change.field.starts_with(prefix)
                && (change.old.is_none(), change.new.is_some()) == (is_new, is_new)
        };
        let parts;
        (parts, rest) = rest.into_iter().partition(is_part);
        lines.extend((!Vec::is_empty(&parts)).then(|| whole_line(prefix, is_new, &parts)));
    }
    lines.extend(rest.into_iter().flat_map(change_lines));
    lines
}

/// If this is the name of something that has come or gone: the start of that thing's fields, and whether it is new.
fn whole(change: &Difference) -> Option<(&str, bool)> {
    let (_, path) = change.field.split_once(": ")?;
    let is_name = matches!(
        Vec::from_iter(path.split('.'))[..],
        ["name" | "identity"] | ["instances" | "endpoints", _, "name"]
    );
    let last = path.rsplit('.').next()?;
    (is_name && change.old.is_some() != change.new.is_some())
        .then_some((change.field.strip_suffix(last)?, change.new.is_some()))
}

fn is_detail(path: &str, value: &str) -> bool {
    let of_instance = path.strip_prefix("instances.").and_then(|rest| rest.split_once('.'));
    let path = of_instance.map_or(path, |(_, own)| own);
    let is_below = |detail: &&str| {
        path.strip_prefix(detail).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    DETAILS.iter().any(is_below) || DEFAULTS.contains(&(path, value))
}

fn whole_line(prefix: &str, is_new: bool, parts: &[&Difference]) -> String {
    let main = Vec::from_iter(parts.iter().filter_map(|change| {
        let path = change.field.strip_prefix(prefix)?;
        let value = change.new.as_ref().or(change.old.as_ref())?;
        let repeats_name = path == "name" && prefix.contains(value.as_str());
        (!repeats_name && !is_detail(path, value))
            .then(|| format!("{path}={}", value.replace('\n', ",")))
    }));
    let (subject, state) =
        (prefix.trim_end_matches([':', ' ', '.']), if is_new { "new" } else { "deleted" });
    let subject = wording::part(subject).unwrap_or_else(|| subject.to_owned());
    let more = match parts.len() - main.len() {
        0 => String::new(),
        _ if parts.len() == 1 => String::new(),
        count => format!(" ({count} more with --json)"),
    };
    format!("    {state} {subject}: {}{more}", main.join("; "))
        .trim_end_matches([':', ' '])
        .to_owned()
}

fn change_lines(change: &Difference) -> Vec<String> {
    if let Some(line) = wording::change(change) {
        return vec![format!("    {line}")];
    }
    let Difference { field, old, new } = change;
    if ["rules: hba", "rules: ident"].contains(&field.as_str()) {
        let rules = [("old", old), ("new", new)].into_iter().flat_map(|(side, text)| {
            let lines = text.iter().flat_map(|text| text.lines());
            lines.map(move |line| format!("    {field}: {side}: {}", line.replace('\t', " ")))
        });
        return rules.collect();
    }
    vec![match (old, new) {
        (Some(old), Some(new)) => format!("    {field}: {old} -> {new}"),
        (Some(old), None) => format!("    {field}: {old} -> (none)"),
        (None, Some(list)) if field == "revoked serials" && list.contains('\n') => {
            format!("    {field}: {} (listed with --json)", list.lines().count())
        }
        (None, new) => format!("    {field}: {}", new.as_deref().unwrap_or("given")),
    }]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value of `-` is none.
    fn entry(action: &str, changes: &[[&str; 3]]) -> Entry {
        let value = |text: &str| (text != "-").then(|| text.to_owned());
        let change = |[field, old, new]: &[&str; 3]| Difference {
            field: (*field).to_owned(),
            old: value(old),
            new: value(new),
        };
        let changes = changes.iter().map(change).collect();
        Entry { action: action.to_owned(), changes, ..Entry::default() }
    }

    fn values(entries: &[Entry]) -> Vec<String> {
        describe(entries).lines().skip(1).map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn a_value_cannot_forge_a_line() {
        const FORGED: &str = "x\n2026 admin: \x1b[2J";
        let text = describe(&[entry("", &[["tag", "-", FORGED], ["rules: hba", "-", FORGED]])]);
        assert!(text.lines().skip(1).all(|line| line.starts_with("    ")), "{text}");
        assert!(!text.contains('\x1b'), "{text}");
    }

    #[test]
    fn a_creation_has_one_line_and_hides_no_change_beside_it() {
        let changes = [
            ["cluster main: id", "1", "2"],
            ["cluster shop: external", "-", "false"],
            ["cluster shop: id", "-", "7"],
            ["cluster shop: name", "-", "shop"],
            ["cluster shop: parameters.id", "-", "false"],
            ["cluster shop: port", "-", "5432"],
        ];
        assert_eq!(
            values(&[entry("cluster create shop", &changes)]),
            [
                "new cluster shop: parameters.id=false; port=5432 (3 more with --json)",
                "cluster main: id: 1 -> 2"
            ]
        );
    }

    #[test]
    fn a_command_and_its_change_are_one_entry_in_the_words_of_the_command_line() {
        let of_ann = |action, result: &str, changes: &[[&str; 3]]| Entry {
            who: "user/ann at 10.0.0.4".to_owned(),
            via: Some("admin/api-host1".to_owned()),
            result: result.to_owned(),
            run: str::starts_with(action, "sixfold ").then_some(1),
            ..entry(action, changes)
        };
        let size =
            ["cluster main: instances.a.sixfold.instance_size", "1073741824/2", "8589934592/2"];
        let text = describe(&[
            of_ann("cluster modify main", "ok", &[["cluster main: instances.a.reboots", "1", "2"]]),
            of_ann("sixfold cluster reboot", "ok", &[["part", "-", "a"]]),
            of_ann("volume modify main", "ok", &[["volume main: next_writer", "-", "b"]]),
            of_ann("sixfold failover", "ok", &[]),
            of_ann("POST /clusters/main", "refused: no c", &[]),
            of_ann("sixfold cluster remove-instance", "failed: no c", &[]),
            of_ann("cluster modify main", "ok", &[size]),
            of_ann("sixfold cluster modify", "ok", &[["set", "-", "-"]]),
            of_ann("sixfold cluster set-endpoint", "ok", &[["part", "-", "web"]]),
        ]);
        let lines = text.lines().map(|line| {
            line.split_once("user/ann at 10.0.0.4 through host1: ").map_or(line, |(_, rest)| rest)
        });
        let expected = [
            "sixfold cluster reboot: ok",
            "    reboot of instance a of cluster main",
            "    instance: a",
            "sixfold failover: ok",
            "    volume main: next_writer: b",
            "sixfold cluster remove-instance: refused: no c",
            "cluster modify main: ok",
            "    instance a of cluster main: size: 1 GiB and 2 CPUs -> 8 GiB and 2 CPUs",
            "    --set: given",
            "sixfold cluster set-endpoint: ok",
            "    endpoint: web",
        ];
        assert_eq!(Vec::from_iter(lines), expected);
    }

    #[test]
    fn the_steps_of_a_deletion_are_one_entry_but_two_modifications_are_two() {
        let step = |action| entry(action, &[["phase", "a", "b"]]);
        let deletion = ["cluster delete shop", "cluster delete shop", "sixfold cluster delete"];
        assert_eq!(values(&deletion.map(step)), ["phase: a -> b"; 3]);
        assert_eq!(values(&["cluster modify shop"; 2].map(step)).len(), 3);
    }
}
