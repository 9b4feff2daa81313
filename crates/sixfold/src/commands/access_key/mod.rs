//! `sixfold access-key`: the keys of the RDS API and the console. The JSON field names are a contract.

pub(crate) mod args;

use rds::keys::{self, AccessKey};
use registry::Client;
use serde_json::{Value, json};

use crate::cli::ListArgs;
use crate::output::{print_result, row, table};
use args::AccessKeyCommand;

fn describe(key: &AccessKey) -> Value {
    json!({ "id": key.id, "name": key.name, "read_only": key.read_only, "created": key.created.to_string() })
}

/// Runs a subcommand.
pub(crate) fn run(command: &AccessKeyCommand) -> anyhow::Result<()> {
    let client = |to: &ListArgs| to.cluster.control_address().map(|address| Client::new(&address));
    let (to, value, text) = match command {
        AccessKeyCommand::Create(args) => {
            let key = keys::create(&client(&args.to)?, &args.name, args.read_only)?;
            let mut value = describe(&key);
            value["secret"] = json!(key.secret);
            let text =
                format!("AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}", key.id, key.secret);
            (&args.to, json!({ "access_key": value }), text)
        }
        AccessKeyCommand::List(args) => {
            let (all, mut text) = (keys::list(&client(&args.to)?)?, String::new());
            let mut rows = vec![row(["ID", "NAME", "ACCESS", "CREATED"])];
            rows.extend(all.iter().map(|key| {
                row([
                    &key.id,
                    &key.name,
                    if key.read_only { "read-only" } else { "full" },
                    &key.created.to_string(),
                ])
            }));
            table(&mut text, &rows);
            (&args.to, json!({ "access_keys": all.iter().map(describe).collect::<Vec<_>>() }), text)
        }
        AccessKeyCommand::Delete(args) => {
            keys::delete(&client(&args.to)?, &args.id)?;
            (&args.to, json!({ "deleted": args.id }), format!("deleted access key {}", args.id))
        }
    };
    print_result(&if to.json { format!("{value:#}") } else { text.trim_start().to_owned() })
}
