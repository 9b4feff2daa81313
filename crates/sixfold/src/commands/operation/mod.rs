//! `sixfold operation`: lists, resumes and cancels what any front end has begun. JSON field names are a contract.

pub(crate) mod args;

use admin::operation::{self, Record, State, Summary};
use admin::{FrontEnd, Terminal};
use registry::Client;
use serde_json::json;
use system::signals;

use self::args::{OperationCommand, Target};
use crate::cli::ListArgs;
use crate::cli::migration::front_end;
use crate::output::{print_either, row, table};

fn connect(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

/// Runs a subcommand.
pub(crate) fn run(command: OperationCommand) -> anyhow::Result<()> {
    match command {
        OperationCommand::List { name, list } => {
            let mut all: Vec<_> =
                Record::all(&connect(&list)?)?.iter().map(Record::summary).collect();
            all.retain(|summary| name.as_ref().is_none_or(|name| summary.name == *name));
            print_either(list.json, &json!({ "operations": all }), || text(&all))
        }
        OperationCommand::Resume { target: Target { name, list }, user, programs, master_key } => {
            master_key.install();
            list.cluster.prepare_for_backup()?;
            // Only an upgrade needs the context, and with it the database's user.
            let front = front_end(&connect(&list)?, user.context(&list.cluster, Some(&programs)));
            signals::install()?;
            let Summary { kind, noun, .. } = operation::resume(&front, &name, &Terminal)?.summary();
            let value = json!({ "finished": { "name": name, "kind": kind } });
            print_either(list.json, &value, || format!("finished the {noun} of {name}"))
        }
        OperationCommand::Cancel(Target { name, list }) => {
            let front = FrontEnd::command(&connect(&list)?);
            let Summary { kind, noun, state, .. } =
                operation::cancel(&front, &name, &Terminal)?.summary();
            let value = json!({ "cancelled": { "name": name, "kind": kind } });
            print_either(list.json, &value, || match state {
                State::Failed => format!("took the failed {noun} of {name} off the list"),
                _ => format!("cancelled the {noun} of {name}"),
            })
        }
    }
}

fn text(all: &[Summary]) -> String {
    if all.is_empty() {
        return "no operation is unfinished".to_owned();
    }
    let mut rows = vec![row(["name", "operation", "state", "run by", "progress"])];
    for summary in all {
        let runner = summary.runner.as_deref().unwrap_or("-");
        rows.push(row([
            &summary.name,
            summary.kind,
            summary.state.as_str(),
            runner,
            &summary.to_string(),
        ]));
    }
    let mut out = String::new();
    table(&mut out, &rows);
    out.trim_start().to_owned()
}
