//! `sixfold access`: who may use an installation. JSON field names are a contract with scripts.

pub(crate) mod args;

use std::time::Duration;

use args::{AccessCommand, GrantArgs};
use backup::Time;
use installation::access::{self, Holder};
use installation::host::Paths;
use registry::Client;
use registry::scope::{Level, Scope};
use serde::Serialize;
use serde_json::json;

use crate::output::{print_either, row, say, table};

/// One line of the list.
#[derive(Serialize)]
struct Entry {
    /// `identity`, `invitation` or `access_key`.
    kind: &'static str,
    name: String,
    /// The serial number, or the key's id.
    id: String,
    may: String,
    scope: Option<Scope>,
    by: String,
    expires: Option<String>,
}

fn time(seconds: u64) -> String {
    Time(0).plus(Duration::from_secs(seconds)).to_string()
}

fn of_holder(Holder { serial, grant }: Holder) -> Entry {
    let role = grant.identity.split('/').next().unwrap_or_default();
    let scope = if role == "operator" { Scope::new(Level::Read, &[]).ok() } else { grant.scope };
    let may = match (role, &scope, &grant.invited) {
        ("admin" | "control", ..) => "everything".to_owned(),
        (_, Some(scope), _) => scope.to_string(),
        (.., Some(host)) => format!("join as the host at {}", host.address),
        _ => "nothing".to_owned(),
    };
    let kind = if grant.invited.is_some() { "invitation" } else { "identity" };
    Entry {
        kind,
        name: grant.identity,
        id: serial,
        may,
        scope,
        by: grant.by,
        expires: (grant.expires != access::NEVER).then(|| time(grant.expires)),
    }
}

fn of_key(key: rds::KeyOverview) -> Entry {
    let may =
        key.scope.as_ref().map_or_else(|| "everything in the API".to_owned(), Scope::to_string);
    Entry {
        kind: "access_key",
        name: key.name,
        id: key.id,
        may,
        scope: key.scope,
        by: key.by,
        expires: key.expires.map(time),
    }
}

fn text(entries: &[Entry]) -> String {
    if entries.is_empty() {
        return "only root on the hosts has access".to_owned();
    }
    let mut rows = vec![row(["name", "kind", "may", "given by", "ends", "id"])];
    rows.extend(entries.iter().map(|entry| {
        let by = if entry.by.is_empty() { "-" } else { &entry.by };
        row([
            &entry.name,
            &entry.kind.replace('_', " "),
            &entry.may,
            by,
            entry.expires.as_deref().unwrap_or("never"),
            &entry.id,
        ])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    out.trim_start().to_owned()
}

fn entries(control: &Client) -> anyhow::Result<Vec<Entry>> {
    let (holders, keys) = (access::holders(control)?, rds::access_keys_overview(control)?);
    Ok(holders.into_iter().map(of_holder).chain(keys.into_iter().map(of_key)).collect())
}

fn warn_of_other_access(control: &Client, changed: &Entry) {
    for warning in other_access(entries(control), changed) {
        say(&format!("warning: {warning}"));
    }
}

/// Names the identities of other roles, and the keys, that the same person seems to have.
fn other_access(all: anyhow::Result<Vec<Entry>>, changed: &Entry) -> Vec<String> {
    let all = match all {
        Ok(all) => all,
        // The caller may just have revoked its own identity.
        Err(error) => {
            return vec![format!(
                "cannot tell whether {} has other access ({error:#}); see `sixfold access list`",
                changed.name
            )];
        }
    };
    let person = |entry: &Entry| entry.name.rsplit('/').next().map(str::to_ascii_lowercase);
    let describe = |Entry { kind, name, may, id, .. }: &Entry| {
        let (what, command) = match *kind {
            "access_key" => ("the access key ", "access-key delete"),
            _ => ("", "access revoke"),
        };
        format!("{what}{name} keeps its access ({may}); end that with `sixfold {command} {id}`")
    };
    let is_other = |other: &&Entry| other.id != changed.id && person(other) == person(changed);
    all.iter().filter(is_other).map(describe).collect()
}

/// Runs a subcommand.
pub(crate) fn run(command: &AccessCommand) -> anyhow::Result<()> {
    match command {
        AccessCommand::Grant(args) => grant(args),
        AccessCommand::List(args) => {
            let all = entries(&Client::new(&args.cluster.control_address()?))?;
            print_either(args.json, &json!({ "access": all }), || text(&all))
        }
        AccessCommand::Revoke { who, list } => {
            let control = Client::new(&list.cluster.control_address()?);
            let all = Vec::from_iter(access::revoke(&control, who)?.into_iter().map(of_holder));
            all.iter().take(1).for_each(|entry| warn_of_other_access(&control, entry));
            let line = |entry: &Entry| format!("revoked {}: serial {}\n", entry.name, entry.id);
            print_either(list.json, &json!({ "revoked": all }), || all.iter().map(line).collect())
        }
    }
}

fn grant(args: &GrantArgs) -> anyhow::Result<()> {
    let scope = Scope::new(args.level, &args.clusters).map_err(anyhow::Error::msg)?;
    let paths = Paths::new(&args.root.root)?;
    let (dir, holder) = access::grant(&paths, &args.name, &scope, args.valid_for, &args.out)?;
    let (entry, dir) = (of_holder(holder), dir.display().to_string());
    warn_of_other_access(&access::connect(&paths)?, &entry);
    print_either(args.json, &json!({ "granted": entry, "dir": dir }), || {
        let (name, end) = (&entry.name, entry.expires.as_deref().unwrap_or_default());
        format!(
            "{name} may {scope} until {end}.\nGive that person {dir}, to use with SIXFOLD_TLS=DIR or --tls DIR."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: &'static str, name: &str, id: &str) -> Entry {
        let [name, id, may, by] = [name, id, "read", "root"].map(str::to_owned);
        Entry { kind, name, id, may, scope: None, by, expires: None }
    }

    #[test]
    fn other_access_is_named_or_said_to_be_unknown() {
        let changed = || entry("identity", "user/ann", "a1");
        let all =
            vec![changed(), entry("access_key", "Ann", "K1"), entry("identity", "user/bo", "b1")];
        assert_eq!(
            other_access(Ok(all), &changed()),
            [
                "the access key Ann keeps its access (read); end that with `sixfold access-key delete K1`"
            ]
        );
        assert_eq!(
            other_access(Err(anyhow::anyhow!("no answer")), &changed()),
            [
                "cannot tell whether user/ann has other access (no answer); see `sixfold access list`"
            ]
        );
    }
}
