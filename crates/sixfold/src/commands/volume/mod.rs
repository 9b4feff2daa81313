//! `sixfold volume`: what an operator does with whole volumes. JSON field names are a contract.

pub(crate) mod args;
mod clone;
mod print;
mod rewind;
mod salvage;
mod upgrade;

use admin::volumes::{self, Files};
use admin::{Progress as _, Terminal};
use input::size;
use registry::{Client, CreateVolume};
use serde_json::json;

use crate::cli::ListArgs;
use crate::cli::groups::GroupPage;
use crate::output::{print_either, print_result};
use args::{CreateArgs, NameArgs, ShowArgs, VolumeCommand};

/// Runs a subcommand.
pub(crate) fn run(command: VolumeCommand) -> anyhow::Result<()> {
    match command {
        VolumeCommand::List(args) => {
            let control = client(&args)?;
            let all = volumes::list(&control)?;
            print_either(args.json, &json!({ "volumes": all }), || print::list(&control, &all))
        }
        VolumeCommand::Show(ShowArgs { of, page }) => {
            show(&client(&of.to)?, &of.to, &of.name, &page)
        }
        VolumeCommand::Create(CreateArgs { name, group_size, limit, to }) => {
            let (control, limit_bytes) = (client(&to)?, limit.and_then(|limit| limit.0));
            let request = CreateVolume { name, group_bytes: group_size, limit_bytes };
            volumes::create(&control, &request)?;
            show(&control, &to, &request.name, &GroupPage::default())
        }
        VolumeCommand::Clone(args) => clone::run(&args),
        VolumeCommand::Activate(NameArgs { name, to }) => {
            let control = client(&to)?;
            let started = volumes::activate(&control, &volumes::find(&control, &name)?, &Terminal)?;
            print_either(
                to.json,
                &json!({ "activated": { "name": name, "started": started } }),
                || {
                    let list =
                        if started.is_empty() { "nothing".to_owned() } else { started.join(", ") };
                    format!("volume {name} is active; started: {list}")
                },
            )
        }
        VolumeCommand::AllowWrites(NameArgs { name, to }) => {
            let control = client(&to)?;
            let was_replaced = admin::allow_writes(
                &control,
                &volumes::find_selected(&control, &name)?,
                &Terminal,
            )?;
            print_either(to.json, &json!({ "name": name, "was_replaced": was_replaced }), || {
                if was_replaced {
                    format!("volume {name} takes writes again")
                } else {
                    format!("volume {name} is not a replaced volume; nothing was changed")
                }
            })
        }
        VolumeCommand::Files(args) => {
            let control = client(&args.to)?;
            let files = if args.wait {
                volumes::wait_for_download(&control, &args.name, &Terminal)?
            } else {
                Files::of(&volumes::find(&control, &args.name)?)?
            };
            print_either(args.to.json, &json!({ "files": files }), || print::files(&files))?;
            anyhow::ensure!(
                !args.wait || files.unreadable_pages == 0,
                "the download of volume {} has ended, but at least {} of its pages cannot be read; \
                 keep the backup, and run `sixfold doctor`, which names them",
                files.name,
                files.unreadable_pages
            );
            Ok(())
        }
        VolumeCommand::Delete(args) => {
            let deleted = volumes::delete(&client(&args.to)?, &args.name, args.force, &Terminal)?;
            print_either(args.to.json, &json!({ "deleted": deleted }), || deleted.to_string())
        }
        VolumeCommand::Limit(args) => {
            let control = client(&args.to)?;
            let volume = volumes::find(&control, &args.name)?;
            let (limit, skip) = (args.limit.0, args.skip_unreachable);
            admin::global::set_size_limit(&control, &volume, limit, skip, &Terminal)?;
            if !args.to.json {
                print_result(&print::limit_change(&args.name, volume.limit_bytes, limit))?;
            }
            show(&control, &args.to, &args.name, &GroupPage::default())
        }
        VolumeCommand::Rewind(args) => rewind::run(&args),
        VolumeCommand::Salvage(args) => salvage::run(&args),
        VolumeCommand::Upgrade(args) => upgrade::run(&args),
    }
}

fn client(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

fn show(control: &Client, args: &ListArgs, name: &str, page: &GroupPage) -> anyhow::Result<()> {
    let mut volume = volumes::show(control, name)?;
    let most = types::size_limit(None, volume.group_bytes);
    if volume.limit_bytes.is_some_and(|limit| limit > most) {
        Terminal.warn(&format!(
            "volume {name} cannot reach its limit: with its group size, it stops growing at {}",
            size::format(most)
        ));
    }
    let heading = print::heading(control, &volume);
    page.select(&mut volume.groups, |group| group.id)?;
    let text = || heading + &print::groups(&volume.groups, page);
    print_either(args.json, &json!({ "volume": volume }), text)
}
