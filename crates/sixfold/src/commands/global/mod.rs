//! `sixfold global`: one database in several regions.

pub(crate) mod args;
pub(crate) mod report;

use admin::Terminal;
use admin::global::{self, NewRegion, Promoted};
use anyhow::ensure;
use local::Layout;
use registry::{Client, CreateGlobal, GlobalDatabase, GlobalView};
use serde_json::json;

use crate::output::{print_either, say};
use args::{AddArgs, CreateArgs, FailoverArgs, GlobalArgs, GlobalCommand, RemoveArgs};

/// Runs a subcommand.
pub(crate) fn run(command: &GlobalCommand) -> anyhow::Result<()> {
    match command {
        GlobalCommand::Create(args) => create(args),
        GlobalCommand::AddRegion(args) => add_region(args),
        GlobalCommand::RemoveRegion(args) => remove_region(args),
        GlobalCommand::Status(args) => {
            let view = find(args)?.status()?;
            let is_local = args.cluster.deployment()?.is_none();
            print_either(args.json, &report::json(&view), || report::text(&view, is_local))
        }
        GlobalCommand::Switchover(args) => {
            let promoted = global::switch_over(&find(&args.of)?, &args.to, &Terminal)?;
            print_promoted(&args.of, "switchover", &args.to, promoted)
        }
        GlobalCommand::Failover(args) => fail_over(args),
        GlobalCommand::RpoLimit(args) => {
            let limit_ms = args.limit.0;
            let view = global::set_rpo_limit(&find(&args.of)?, limit_ms, &Terminal)?;
            let limit = limit_ms.map_or_else(|| "off".to_owned(), global::format_ms);
            let text = format!("the RPO limit of {} is {limit}", view.config.name);
            print_either(args.of.json, &report::json(&view), || text)
        }
    }
}

/// Through the cluster that was named; in a development cluster, through all its regions.
fn find(args: &GlobalArgs) -> anyhow::Result<GlobalDatabase> {
    let controls = match args.cluster.deployment()? {
        Some(address) => vec![Client::new(&address)],
        None => {
            let layout = Layout::new(&args.cluster.dir.dir)?;
            let all = local::controls(&layout, &layout.require()?);
            all.iter().map(|(_, control)| Client::new(control)).collect()
        }
    };
    Ok(GlobalDatabase::new(controls, &args.name))
}

fn create(args: &CreateArgs) -> anyhow::Result<()> {
    let control = args.cluster.control_address()?;
    let view = global::create(
        &Client::new(&control),
        &CreateGlobal {
            name: args.name.clone().unwrap_or_else(|| args.volume.clone()),
            volume: args.volume.clone(),
            region: args.region.clone(),
            control: args.advertise.clone().unwrap_or(control),
            rpo_limit_ms: args.rpo_limit.and_then(|limit| limit.0),
            simulated_latency_ms: 0,
        },
    )?;
    let (name, region) = (&view.config.name, &view.region);
    let text = format!("created global database {name} with primary region {region}");
    print_either(args.json, &report::json(&view), || text)
}

fn add_region(args: &AddArgs) -> anyhow::Result<()> {
    let (database, region) = (find(&args.of)?, &args.region);
    let mut view = global::add_region(
        &database,
        NewRegion {
            name: region.clone(),
            control: args.region_control.clone(),
            volume: args.region_volume.clone(),
        },
    )?;
    if !args.no_wait {
        view = global::wait_until_seeded(&database, view, region, &Terminal)?;
    }
    let name = &view.config.name;
    let text = if global::is_seeded(&view, region) {
        format!("region {region} of {name} has a complete copy")
    } else {
        format!(
            "added region {region} to {name}; follow its seeding with `sixfold global status --name {name}`"
        )
    };
    print_either(args.of.json, &report::json(&view), || text)
}

fn remove_region(args: &RemoveArgs) -> anyhow::Result<()> {
    let region = &args.region;
    let removed = global::remove_region(&find(&args.of)?, region, &Terminal)?;
    let (name, writer) = (&removed.name, removed.wait_for_writer(&Terminal)?);
    let text = match &writer {
        _ if removed.was_last => {
            format!("ended global database {name}; its volume in {region} stays as it is")
        }
        _ if !removed.is_detached => format!(
            "removed region {region} from {name}; it is unreachable, and becomes independent when it \
             hears of that. Until then its endpoints may still lead to the primary"
        ),
        Some(writer) => format!(
            "removed region {region} from {name}; its volume is now independent, and {writer} takes writes"
        ),
        None => format!("removed region {region} from {name}; its volume is now independent"),
    };
    let text = text + &removed.copy_note();
    let done = json!({ "name": name, "removed": region, "detached": removed.is_detached, "writer": writer });
    print_either(args.of.json, &done, || text)
}

fn fail_over(args: &FailoverArgs) -> anyhow::Result<()> {
    let to = &args.to;
    let confirm = |view: &GlobalView| {
        global::loss(view).iter().for_each(|line| say(line));
        ensure!(
            args.allow_data_loss,
            "nothing was changed; add --allow-data-loss to fail over to {to}"
        );
        Ok(())
    };
    print_promoted(
        &args.of,
        "failover",
        to,
        global::fail_over(&find(&args.of)?, to, confirm, &Terminal)?,
    )
}

fn print_promoted(
    args: &GlobalArgs,
    operation: &str,
    to: &str,
    promoted: Promoted,
) -> anyhow::Result<()> {
    let notes = promoted.notes();
    let Promoted { from, view, elapsed, lost_slots, subscriptions, .. } = promoted;
    let ms = elapsed.as_millis() as u64;
    let (name, term) = (&view.config.name, view.config.term());
    let writer = view.primary_writer().map(|writer| &writer.name);
    let done = json!({
        "name": name, "from": from, "to": to, "term": term, "writer": writer, "ms": ms,
        "position": view.config.terms.last().map(|term| term.begins.to_string()),
        "lost_slots": lost_slots, "subscriptions_to_check": subscriptions,
    });
    let text = match writer {
        Some(daemon) => {
            let writer = report::writer_name(daemon, args.cluster.deployment()?.is_none());
            format!("{to} is the primary of {name}; {writer} takes writes (term {term}, {ms} ms)")
        }
        None => format!(
            "{to} is the primary of {name} (term {term}); start an instance there to take writes"
        ),
    };
    print_either(args.json, &json!({ operation: done }), || text + &notes)
}
