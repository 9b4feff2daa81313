//! `sixfold audit`: searches the audit trail. JSON field names are a contract with scripts.

pub(crate) mod args;
mod text;
mod wording;

use anyhow::Context as _;
use args::AuditArgs;
use backup::blueprints;
use backup::bucket::Store;
use registry::audit::Search;
use registry::{Client, ProblemCode};
use serde_json::json;

use crate::cli::delegated;
use crate::output::{print_either, say};

/// Prints the matching entries.
pub(crate) fn run(args: &AuditArgs) -> anyhow::Result<()> {
    let search = Search {
        since_us: args.since.map(|time| time.0),
        until_us: args.until.map(|time| time.0),
        who: args.who.clone(),
        cluster: args.about.as_ref().map(|name| name.to_ascii_lowercase()),
        text: args.text.clone(),
        scope: delegated::scope().cloned(),
        limit: args.limit.into(),
    };
    let mut found = match args.source.from {
        Some(_) => blueprints::search_audit(&Store::open(&args.source.location()?)?, &search)?,
        None => match Client::new(&args.source.cluster.control_address()?).search_audit(&search) {
            Err(error) if error.code() == Some(ProblemCode::NotFound) => {
                return Err(error)
                    .context("this control plane keeps no audit trail; run `sixfold upgrade`");
            }
            found => found?,
        },
    };
    found.entries.reverse();
    if found.has_more && !args.source.json {
        say("there are earlier matches; raise --limit, or give --until");
    } else if found.is_trimmed && !args.source.json {
        say("earlier entries are only in the backup; search it with --from");
    }
    print_either(args.source.json, &json!(found), || match &found.entries[..] {
        [] => "no entry matches".to_owned(),
        entries => text::describe(entries),
    })
}
