//! `sixfold import`: a new volume from a stock server. JSON field names are a contract.

pub(crate) mod args;

use admin::Terminal;
use admin::migration::{
    Checksums, Comparison, Context, Destination, Imported, LogicalOptions, Method, Outcome, Proof,
    Step, check_source,
};
use admin::volumes::wait_for_writer;
use anyhow::Context as _;
use input::{plural, size};
use local::Layout;
use serde_json::{Value, json};

use crate::output::print_either;
use args::ImportArgs;

/// Does the step that was asked for.
pub(crate) fn run(args: &ImportArgs) -> anyhow::Result<()> {
    let (source, name) = (&args.from.0, &args.volume);
    check_source(source)?;
    let context = args.migration.context(&args.to.cluster, Some(&args.programs))?;
    let destination = Destination { name, replace: args.replace, group_bytes: args.group_size };
    let steps = [
        (args.check, Step::Check),
        (args.cancel, Step::Cancel),
        (args.source_stopped, Step::CutOverAfterShutdown),
        (args.cutover, Step::CutOver),
    ];
    let step =
        steps.into_iter().find(|(is_given, _)| *is_given).map_or(Step::Copy, |given| given.1);
    let comparison = match (args.no_compare, args.compare_again) {
        (true, _) => Comparison::Never,
        (_, true) => Comparison::Again,
        _ => Comparison::Following,
    };
    let jobs = args.jobs.map_or(LogicalOptions::default().jobs, usize::from);
    let logical = args.logical.then_some(LogicalOptions { version: args.engine_version, jobs });
    let has_begun = !args.cancel || admin::volumes::has_unfinished_import(&context.control, name)?;
    let (value, text) = match admin::operation::import(
        context.clone(),
        source,
        destination,
        (step, Method { logical, comparison, again: args.again }),
        &Terminal,
    )? {
        Outcome::Imported(imported) => return serve(args, &context, &imported),
        Outcome::Checked(bytes) => (
            json!({ "checked": { "name": name, "bytes": bytes } }),
            format!("the source ({}) can be imported into volume {name}", size::format(bytes)),
        ),
        Outcome::Cancelled => (
            json!({ "cancelled": { "name": name } }),
            if has_begun {
                format!("cancelled the import into volume {name}")
            } else {
                format!(
                    "nothing to cancel: volume {name} has no unfinished import, and the source keeps nothing for one"
                )
            },
        ),
        Outcome::TakenOver => (
            json!({ "taken_over": { "name": name } }),
            format!("another command has taken over the import into volume {name}"),
        ),
    };
    print_either(args.to.json, &value, || text)
}

/// The JSON field `comparison`, and lines of text.
fn describe(proof: &Proof) -> (Value, String) {
    let found = match proof {
        Proof::Physical => return (Value::Null, String::new()),
        Proof::Skipped | Proof::Checksums(Checksums { compared: None, .. }) => {
            let text = "The copy was NOT compared with the source, and may have other rows.\n";
            return (json!({ "kind": "skipped" }), text.to_owned());
        }
        Proof::Checksums(Checksums { compared: Some(found), position, .. }) => {
            let (tables, stopped, rows) = (found.tables, found.with_writes_stopped, found.rows);
            let (kind, how) = if stopped == tables {
                ("writes_stopped", format!(" at its LSN {position}"))
            } else {
                let how = format!(
                    ". They were compared while the import followed it ({stopped} with its writes stopped), and the copy has applied \
                     every change since, up to LSN {position}"
                );
                ("while_following", how)
            };
            let text = format!(
                "All tables ({tables}, with {}) have the source's row counts and checksums{how}.\n",
                plural(rows, "row")
            );
            let value = json!({
                "kind": kind, "tables": tables, "tables_with_writes_stopped": stopped, "repaired": found.repaired,
                "rows": rows, "source_lsn": position.to_string(),
            });
            return (value, text);
        }
        Proof::Compared(found) => found,
    };
    let (tables, stopped) = (found.tables, found.with_writes_stopped);
    let (kind, mut text) = if stopped == tables {
        (
            "writes_stopped",
            format!(
                "All tables ({tables}) equal the source's, compared with its writes stopped.\n"
            ),
        )
    } else {
        let text = format!(
            "All tables ({tables}) equal the source's, compared while the import followed it ({stopped} also with its writes \
             stopped).\nA later change of a table that bypassed its binary log would be missed; only --compare-again rules that out.\n"
        );
        ("while_following", text)
    };
    text += "Accounts, grants, routines and events were compared too, and views and triggers by name; \
             check constraints and table options were not.\n";
    if !found.repaired.is_empty() {
        text += &format!("These differed, and were repaired: {}\n", found.repaired.join(", "));
    }
    let value = json!({
        "kind": kind, "tables": tables, "tables_with_writes_stopped": stopped, "repaired": found.repaired,
    });
    (value, text)
}

/// Waits for a server on the new volume where there is to be one, and says how to connect.
fn serve(args: &ImportArgs, context: &Context, imported: &Imported) -> anyhow::Result<()> {
    let Imported { volume, previous, engine, lsn, proof, .. } = imported;
    let (server, version) = (engine.profile().server, &engine.version);
    let (name, cluster) = (&volume.name, &args.to.cluster);
    let layout =
        cluster.deployment()?.is_none().then(|| Layout::new(&cluster.dir.dir)).transpose()?;
    let start = || -> anyhow::Result<Option<u16>> {
        match (&layout, args.port) {
            (Some(layout), Some(port)) => local::serve(layout, name, port).map(|_| Some(port)),
            _ if previous.is_none() => Ok(None),
            (None, _) => wait_for_writer(&context.control, volume, &Terminal).map(|()| None),
            (Some(layout), None) => {
                wait_for_writer(&context.control, volume, &Terminal)?;
                Ok(layout.require()?.port_of(name))
            }
        }
    };
    let started = start();
    let address = started.as_ref().ok().copied().flatten().map(|port| format!("127.0.0.1:{port}"));
    let url = address.and_then(|at| admin::settings::url(&context.control, volume, &at).ok());

    let (comparison, compared) = describe(proof);
    let mut text =
        format!("imported {server} {version} into volume {name} at LSN {lsn}\n{compared}");
    if let Some(previous) = previous {
        text += &format!(
            "Its previous content is kept as {}; `sixfold volume rewind {name} --undo` returns to it.\n",
            previous.name
        );
        let served = context.control.observe_cluster(name).ok();
        if let Some(master) = served.and_then(|status| status.cluster.master) {
            text += &format!(
                "The source's accounts have replaced the cluster's. To get its master user {} back, run \
                 `sixfold cluster modify {name} --password-file FILE`.\n",
                master.name
            );
        }
    }
    // These imports copy the accounts as they are, and their URL is not looked up in the new volume.
    if url.is_some() && matches!(proof, Proof::Compared(_) | Proof::Skipped) {
        text += &format!(
            "The volume has the source's accounts, so log in with one of those. The URL below works only if they let {} in \
             without a password.\n",
            engine.profile().superuser
        );
    }
    text += &match (&url, &layout) {
        (Some(url), _) => format!("ready: {url}"),
        (None, Some(layout)) if previous.is_none() => format!(
            "Serve it with `sixfold dev serve {name} --port PORT --dir {}`.",
            layout.shell_word()
        ),
        (None, None) if previous.is_none() => crate::output::serve_advice(name),
        (None, _) => String::new(),
    };
    text += &admin::volumes::copy_note(&context.control, volume);
    let mut value = json!({ "imported": {
        "name": name,
        "id": volume.id.to_string(),
        "engine_version": version,
        "lsn": lsn.to_string(),
        "previous": previous.as_ref().map(|old| json!({ "name": old.name, "id": old.id.to_string() })),
        "url": url,
        "comparison": comparison,
    }});
    if let Proof::Checksums(found) = proof {
        value["imported"]["roles_without_password"] = json!(found.roles_without_password);
    }
    print_either(args.to.json, &value, || text)?;
    started
        .map(drop)
        .with_context(|| format!("volume {name} was imported, but its writer is not ready yet"))
}
