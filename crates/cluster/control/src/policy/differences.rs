//! What a transaction changes, as the audit trail says it: fields with their old and new values, and no secrets. Pure.

use std::collections::{BTreeMap, BTreeSet};

use registry::ClusterRecord;
use registry::audit::Difference;
use serde_json::{Value, json};

use super::actions::{self, Described};
use crate::store::records::{RecordChange, Records};
use crate::store::state::{Change, NodeRecord, State, VolumeRecord};

const DIFFERENCES_MAX: usize = 100;
/// An entry names so many actions, and counts the rest.
const ACTIONS_MAX: usize = 4;
const VALUE_BYTES_MAX: usize = 2000;
/// Of all values of one entry. Later ones are cut short.
const ENTRY_BYTES_MAX: usize = 32 << 10;
const SHORT_BYTES: usize = 60;
const HIDDEN: &str = "(hidden)";
/// The documents that services rewrite as part of their work, or that only repeat what another entry says.
const ROUTINE_DOCUMENTS: [&str; 9] = [
    registry::blueprint::AWAITED_PORTS_FOLDER,
    "control/",
    "copied-rules/",
    "maintenance-lock",
    "operations/",
    "rds/events/",
    registry::claims::FOLDER,
    registry::policy::STAMP,
    registry::sizes::RESOURCES,
];
/// A field with one of these in its name may hold a secret.
const SECRET_WORDS: [&str; 9] = [
    "command",
    "conninfo",
    "credential",
    "init_connect",
    "passphrase",
    "passw",
    "secret",
    "token",
    "verifier",
];
/// A parameter with a dot is an application's and may hold anything, unless it begins with one of these.
const KNOWN_PREFIXES: [&str; 4] = ["auto_explain.", "pg_stat_statements.", "rds.", "sixfold."];

/// A field's value, and whether it may be shown.
type Fields = BTreeMap<String, (String, bool)>;

#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// The first cluster that the changes are about.
    pub cluster: Option<String>,
    /// What was done, such as `access grant ann`. It follows from the changes, so no caller can choose it.
    actions: Vec<String>,
    pub differences: Vec<Difference>,
}

fn may_be_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
        || name.contains('.') && !KNOWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Cuts each line where an option such as `ldapbindpasswd=` or `radiussecrets=`, or a URL's user, begins.
fn without_secrets(text: &str) -> String {
    let line = |line: &str| {
        let lower = line.to_ascii_lowercase();
        let is_secret =
            |at: &usize| lower[..*at].rsplit(char::is_whitespace).next().is_some_and(may_be_secret);
        let option = lower.match_indices('=').map(|(at, _)| at).find(is_secret).map(|at| at + 1);
        let url = lower.find("://").filter(|at| lower[*at..].contains('@')).map(|at| at + 3);
        option
            .into_iter()
            .chain(url)
            .min()
            .map_or_else(|| line.to_owned(), |at| format!("{}{HIDDEN}", &line[..at]))
    };
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

fn flatten(path: &str, value: &Value, is_secret: bool, into: &mut Fields) {
    let below = |name: &str| format!("{path}{}{name}", if path.ends_with(' ') { "" } else { "." });
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, value) in fields {
                // The released records keep their later fields there, as text.
                let path = if name == "annotations" { path.to_owned() } else { below(name) };
                flatten(&path, value, is_secret || may_be_secret(name), into);
            }
        }
        Value::Array(items) if items.iter().any(|item| item.is_object() || item.is_array()) => {
            for (at, item) in items.iter().enumerate() {
                let name = item["name"].as_str().map_or_else(|| at.to_string(), str::to_owned);
                flatten(&below(&name), item, is_secret, into);
            }
        }
        Value::Array(items) if items.is_empty() => {}
        Value::Array(items) => {
            let text = |item: &Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
            into.insert(
                path.to_owned(),
                (Vec::from_iter(items.iter().map(text)).join("\n"), is_secret),
            );
        }
        Value::String(text) => match serde_json::from_str::<Value>(text) {
            Ok(inner) if inner.is_object() || inner.is_array() => {
                flatten(path, &inner, is_secret, into)
            }
            _ => drop(into.insert(path.to_owned(), (text.clone(), is_secret))),
        },
        Value::Bool(_) | Value::Number(_) => {
            drop(into.insert(path.to_owned(), (value.to_string(), is_secret)))
        }
    }
}

fn of_cluster(cluster: &ClusterRecord) -> Value {
    let mut value = json!(cluster);
    if let Value::Object(fields) = &mut value {
        for counter in ["version", "changes", "requests", "master_version", "master_applied"] {
            fields.remove(counter);
        }
        if let Some(master) = &cluster.master {
            fields.insert(
                "master".into(),
                json!({ "name": master.name, "password": master.verifier }),
            );
        }
    }
    value
}

fn of_volume(volume: &VolumeRecord) -> Value {
    json!({
        "name": volume.name,
        "engine": volume.engine.audit_name(),
        "epoch": volume.epoch,
        "writer": volume.writer,
        "next_writer": volume.switch.as_ref().filter(|switch| switch.epoch == volume.epoch).map(|switch| &switch.to),
        "limit_bytes": volume.limit_bytes,
        "retention_seconds": volume.backup.retention_seconds,
        "refuses_commits": volume.is_replaced.then_some(true),
    })
}

/// Leaves out which runner has a cluster's operation, and says of one that has ended only what kind it was.
fn shorten_operation(prefix: &str, old: &mut Fields, new: &mut Fields) {
    let own = format!("{prefix}operation.");
    let kind = |fields: &Fields| {
        let rest = fields.keys().find_map(|field| field.strip_prefix(&own))?;
        rest.split('.').next().map(str::to_owned)
    };
    if let (Some(ended), None) = (kind(old), kind(new)) {
        old.retain(|field, _| !field.starts_with(&own));
        old.insert(format!("{prefix}operation"), (ended, false));
    }
    let is_origin = |field: &str| {
        field.strip_prefix(&own).is_some_and(|rest| rest.split('.').nth(1) == Some("origin"))
    };
    for fields in [old, new] {
        fields.retain(|field, _| !is_origin(field));
    }
}

/// Counts the lines that two long texts share at their start and end, so that cutting them short does not hide the change.
fn without_common_lines(old: String, new: String) -> (String, String) {
    if old.len().max(new.len()) <= VALUE_BYTES_MAX {
        return (old, new);
    }
    let (old, new) = (Vec::from_iter(old.split('\n')), Vec::from_iter(new.split('\n')));
    let first = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let ends = old[first..].iter().rev().zip(new[first..].iter().rev());
    let last = ends.take_while(|(old, new)| old == new).count();
    let shorten = |lines: &[&str]| {
        let counted = |count: usize| (count > 0).then(|| format!("({count} unchanged lines)"));
        let changed = lines[first..lines.len() - last].iter().map(ToString::to_string);
        Vec::from_iter(counted(first).into_iter().chain(changed).chain(counted(last))).join("\n")
    };
    (shorten(&old), shorten(&new))
}

impl Summary {
    pub fn of(
        state: &State,
        records: &Records,
        changes: &[Change],
        record_changes: &[RecordChange],
    ) -> Summary {
        let mut summary = Summary::default();
        for change in record_changes {
            // The control plane starts the balancer with the first volume.
            let starts_balancer = !changes.is_empty()
                && matches!(change, RecordChange::Document(new) if new.key == actions::BALANCER);
            if !starts_balancer {
                summary.add_record(records, change, record_changes);
            }
        }
        changes.iter().for_each(|change| summary.add_storage(state, change));
        summary.differences = bounded(summary.differences);
        summary
    }

    /// The entry's title.
    pub fn action(&self) -> String {
        let (named, rest) = self.actions.split_at(self.actions.len().min(ACTIONS_MAX));
        let more = (!rest.is_empty()).then(|| format!("and {} more", rest.len()));
        Vec::from_iter(named.iter().cloned().chain(more)).join("; ")
    }

    /// Whether a volume has only got a new epoch, as with every start of its writer.
    pub fn is_only_an_epoch(&self) -> bool {
        self.differences.iter().all(|difference| {
            difference.field.starts_with("volume ") && difference.field.ends_with(": epoch")
        })
    }

    fn add_record(&mut self, records: &Records, change: &RecordChange, all: &[RecordChange]) {
        let (key, new) = match change {
            RecordChange::Cluster(new) => {
                self.cluster.get_or_insert_with(|| {
                    new.options.green_of.clone().unwrap_or_else(|| new.name.clone())
                });
                let old = records.clusters.get(&new.name);
                let subject = format!("cluster {}", new.name);
                let fields = self.compare(&subject, old.map(of_cluster), Some(of_cluster(new)));
                if !fields.is_empty() {
                    self.name(actions::of_cluster(old, new, &fields));
                }
                return;
            }
            RecordChange::RemoveCluster(name) => {
                let old = Some(json!({ "name": name }));
                return self.add(Described::plainly("cluster", name, old, None));
            }
            RecordChange::Host(new) => {
                let old = records.hosts.get(&new.name).map(|old| json!(old));
                return self.add(Described::plainly("host", &new.name, old, Some(json!(new))));
            }
            RecordChange::RemoveHost(name) => {
                let old = Some(json!({ "name": name }));
                return self.add(Described::plainly("host", name, old, None));
            }
            RecordChange::Audit(..) => return,
            RecordChange::Document(new) => (&new.key, Some(&new.value)),
            RecordChange::RemoveDocument(key) => (key, None),
        };
        let is_routine = ROUTINE_DOCUMENTS.iter().any(|prefix| key.starts_with(prefix));
        if !is_routine || key == actions::BALANCER {
            for described in actions::of_document(records, all, key, new) {
                self.add(described);
            }
        }
    }

    fn add_storage(&mut self, state: &State, change: &Change) {
        let (id, name, new) = match change {
            Change::Volume(new) => (new.id, &new.name, Some(of_volume(new))),
            Change::Deleted(deleted) => (deleted.id, &deleted.name, None),
            Change::Node(new) => {
                let of_node =
                    |node: &NodeRecord| json!({ "address": node.address, "state": node.duty });
                let (name, old) = (new.name.as_str(), state.nodes.get(&new.name).map(of_node));
                return self.add(Described::plainly("node", name, old, Some(of_node(new))));
            }
            Change::Global(new) => {
                let old = state.globals.get(&new.config.id).map(|old| json!(old.config));
                let (name, new) = (&new.config.name, Some(json!(new.config)));
                return self.add(Described::plainly("global database", name, old, new));
            }
        };
        // Without any suffix, also that of a volume which is still being made.
        self.cluster.get_or_insert_with(|| name.split('.').next().unwrap_or_default().to_owned());
        self.add(Described::plainly("volume", name, state.volumes.get(&id).map(of_volume), new));
    }

    fn add(&mut self, Described { action, subject, old, new }: Described) {
        if !self.compare(&subject, old, new).is_empty() {
            self.name(action);
        }
    }

    fn name(&mut self, action: String) {
        if !self.actions.contains(&action) {
            self.actions.push(action);
        }
    }

    /// Adds the differences, and returns their fields without the subject.
    fn compare(&mut self, subject: &str, old: Option<Value>, new: Option<Value>) -> Vec<String> {
        let prefix = format!("{subject}: ");
        let [mut old, mut new] = [old, new].map(|value| {
            let mut fields = Fields::new();
            flatten(&prefix, &value.unwrap_or_default(), false, &mut fields);
            fields
        });
        if subject.starts_with("cluster ") {
            shorten_operation(&prefix, &mut old, &mut new);
        }
        let shown = |(text, is_secret): &(String, bool)| {
            if *is_secret { HIDDEN.to_owned() } else { without_secrets(text) }
        };
        let mut changed = Vec::new();
        for field in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            if old.get(field) == new.get(field) {
                continue;
            }
            let (old, new) = match (old.get(field).map(shown), new.get(field).map(shown)) {
                (Some(old), Some(new)) => {
                    let (old, new) = without_common_lines(old, new);
                    (Some(old), Some(new))
                }
                one_sided => one_sided,
            };
            changed.push(field.strip_prefix(&prefix).unwrap_or(field).to_owned());
            let field = field.trim_end_matches([':', ' ']).to_owned();
            self.differences.push(Difference { field, old, new });
        }
        changed
    }
}

/// Keeps an entry small enough for any transaction. It says how many differences it leaves out.
pub(crate) fn bounded(mut all: Vec<Difference>) -> Vec<Difference> {
    // What has only come or gone gives way to what has changed.
    all.sort_by_key(|difference| difference.old.is_none() || difference.new.is_none());
    let left_out = all.len().saturating_sub(DIFFERENCES_MAX);
    all.truncate(DIFFERENCES_MAX);
    let mut bytes = 0;
    for Difference { field, old, new } in &mut all {
        for text in [Some(field), old.as_mut(), new.as_mut()].into_iter().flatten() {
            *text = input::abbreviate(
                text,
                if bytes < ENTRY_BYTES_MAX { VALUE_BYTES_MAX } else { SHORT_BYTES },
            )
            .into_owned();
            bytes += text.len();
        }
    }
    let more = Difference {
        field: "further fields".to_owned(),
        old: None,
        new: Some(left_out.to_string()),
    };
    all.extend((left_out > 0).then_some(more));
    all
}

#[cfg(test)]
mod tests {
    use registry::declarations::{Declaration, Role};
    use registry::{Document, MasterUser};

    use super::*;

    fn cluster(secret: &str, work_mem: &str) -> ClusterRecord {
        let parameters = [
            ("work_mem", work_mem.to_owned()),
            ("app.jwt", secret.to_owned()),
            ("ssl_passphrase_command", format!("echo {secret}")),
            ("log_line_prefix", format!("postgres://ann:{secret}@db")),
        ];
        let mut cluster = ClusterRecord {
            name: "shop".into(),
            master: Some(MasterUser { name: "root".into(), verifier: secret.into() }),
            parameters: parameters.map(|(name, value)| (name.to_owned(), value)).into(),
            ..ClusterRecord::default()
        };
        let role = Role { name: "app".into(), verifier: Some(secret.into()), ..Role::default() };
        cluster.options.declaration =
            Some(Declaration { roles: vec![role], ..Declaration::default() });
        cluster
    }

    #[test]
    fn an_entry_has_old_and_new_values_and_says_only_that_a_secret_has_changed() {
        let document = |key: &str, value| {
            RecordChange::Document(Document { key: key.into(), version: 1, value })
        };
        let mut records = Records::default();
        records.apply(RecordChange::Cluster(Box::new(cluster("hunter1", "4MB"))));
        let changes = [
            RecordChange::Cluster(Box::new(cluster("hunter2", "8MB"))),
            document("rds/keys/A", json!({ "name": "deploy", "secret": "hunter3" })),
            document(
                "policy/rules/current",
                json!({ "hba": "host all all all ldap ldapBindPasswd=\"hunter4 x\"\nhost a b all reject" }),
            ),
            document("maintenance-lock", json!({ "pid": 1 })),
        ];
        let summary = Summary::of(&State::default(), &records, &[], &changes);
        let line = |Difference { field, old, new }: &Difference| format!("{field} {old:?} {new:?}");
        let all = Vec::from_iter(summary.differences.iter().map(line)).join("\n");
        assert_eq!(summary.cluster.as_deref(), Some("shop"));
        assert!(!all.contains("hunter") && !all.contains("maintenance-lock"), "{all}");
        for expected in [
            r#"cluster shop: parameters.work_mem Some("4MB") Some("8MB")"#,
            r#"cluster shop: master.password Some("(hidden)") Some("(hidden)")"#,
            "roles.app.verifier",
            r#"access key A: name None Some("deploy")"#,
            "host a b all reject",
        ] {
            assert!(all.contains(expected), "no {expected} in:\n{all}");
        }
    }

    #[test]
    fn a_change_at_the_end_of_a_long_text_is_not_cut_off() {
        let common = "host all all 10.0.0.0/8 md5\n".repeat(200);
        let (old, new) =
            without_common_lines(format!("{common}a reject\n"), format!("{common}a trust\n"));
        assert_eq!(old, "(200 unchanged lines)\na reject\n(1 unchanged lines)");
        assert_eq!(new, old.replace("reject", "trust"));
    }
}
