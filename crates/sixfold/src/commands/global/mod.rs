//! `sixfold global`: one database in several regions. The control planes do the work; this asks and waits.

pub(crate) mod args;
pub(crate) mod report;

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use registry::{
    Client, CreateGlobal, GlobalChange, GlobalDatabase, GlobalView, ProblemCode, RegionState,
};
use serde_json::json;

use super::dev::layout::Layout;
use super::dev::regions;
use crate::output::{print_result, say};
use args::{AddArgs, CreateArgs, FailoverArgs, GlobalArgs, GlobalCommand};

/// Longest wait for a new primary to take writes.
const PRIMARY_WITHIN: Duration = Duration::from_secs(180);
/// How long a failover is retried while its region cannot begin it yet.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(30);
/// An instance that has been silent for this long is not waited for.
const INSTANCE_SILENT_MS: u64 = 5_000;
const POLL_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Runs a subcommand.
pub(crate) fn run(command: &GlobalCommand) -> anyhow::Result<()> {
    match command {
        GlobalCommand::Create(args) => create(args),
        GlobalCommand::AddRegion(args) => add_region(args),
        GlobalCommand::RemoveRegion(args) => {
            let region = &args.region;
            let view =
                find(&args.of)?.change(&GlobalChange::RemoveRegion { region: region.clone() })?;
            let name = &view.config.name;
            let text = if view.config.primary() == region {
                format!("ended global database {name}; its volume in {region} stays as it is")
            } else {
                format!("removed region {region} from {name}; its volume is now independent")
            };
            print(args.of.json, &json!({ "name": name, "removed": region }), &text)
        }
        GlobalCommand::Status(args) => {
            let view = find(args)?.status()?;
            print(args.json, &report::json(&view), &report::text(&view))
        }
        GlobalCommand::Switchover(args) => {
            let (database, started) = (find(&args.of)?, Instant::now());
            let begun = switch_over(&database, &args.to)?;
            finish(&args.of, &database, (&begun, &args.to), ("switchover", started))
        }
        GlobalCommand::Failover(args) => fail_over(args),
        GlobalCommand::RpoLimit(args) => {
            let limit_ms = args.limit.0;
            let view = find(&args.of)?.change(&GlobalChange::RpoLimit { limit_ms })?;
            let limit = limit_ms.map_or_else(|| "off".to_owned(), report::duration);
            let text = format!("the RPO limit of {} is {limit}", view.config.name);
            print(args.of.json, &report::json(&view), &text)
        }
    }
}

fn print(as_json: bool, json: &serde_json::Value, text: &str) -> anyhow::Result<()> {
    if as_json { print_result(&format!("{json:#}")) } else { print_result(text) }
}

/// Through the cluster that was named; in a development cluster, through all its regions.
fn find(args: &GlobalArgs) -> anyhow::Result<GlobalDatabase> {
    let controls = match args.cluster.deployment()? {
        Some(address) => vec![Client::new(&address)],
        None => {
            let layout = Layout::new(&args.cluster.dir.dir)?;
            let all = regions::controls(&layout, &layout.require()?);
            all.iter().map(|(_, control)| Client::new(control)).collect()
        }
    };
    Ok(GlobalDatabase::new(controls, &args.name))
}

fn create(args: &CreateArgs) -> anyhow::Result<()> {
    let control = args.cluster.control_address()?;
    let view = Client::new(&control).create_global(&CreateGlobal {
        name: args.name.clone().unwrap_or_else(|| args.volume.clone()),
        volume: args.volume.clone(),
        region: args.region.clone(),
        control: args.advertise.clone().unwrap_or(control),
        rpo_limit_ms: args.rpo_limit.and_then(|limit| limit.0),
        simulated_latency_ms: 0,
    })?;
    let (name, region) = (&view.config.name, &view.region);
    let text = format!("created global database {name} with primary region {region}");
    print(args.json, &report::json(&view), &text)
}

fn add_region(args: &AddArgs) -> anyhow::Result<()> {
    let (database, region) = (find(&args.of)?, &args.region);
    let mut view = database.change(&GlobalChange::AddRegion {
        region: region.clone(),
        control: args.region_control.clone(),
        volume: args.region_volume.clone(),
    })?;
    let mut told = Instant::now();
    let state = loop {
        let status = view.status(region).with_context(|| format!("region {region} was removed"))?;
        if args.no_wait || !matches!(status.state, RegionState::Seeding | RegionState::Unknown) {
            break status.state;
        }
        if told.elapsed() >= REPORT_EVERY {
            told = Instant::now();
            let copied = status.seeded_bytes.unwrap_or(0) >> 20;
            let problem =
                status.problem.as_ref().map_or_else(String::new, |why| format!(" ({why})"));
            say(&format!("seeding region {region}: {copied} MB copied{problem}"));
        }
        std::thread::sleep(POLL_EVERY);
        view = database.status().unwrap_or(view);
    };
    let name = &view.config.name;
    let text = match state {
        RegionState::Seeding | RegionState::Unknown => {
            format!(
                "added region {region} to {name}; follow its seeding with `sixfold global status`"
            )
        }
        _ => format!("region {region} of {name} has a complete copy"),
    };
    print(args.of.json, &report::json(&view), &text)
}

fn switch_over(database: &GlobalDatabase, to: &str) -> anyhow::Result<GlobalView> {
    let (control, view) = database.primary().map_err(|error| match error.code() {
        Some(ProblemCode::NotReady) => anyhow!(
            "{error}. A switchover needs the primary; if that is lost, run `sixfold global failover --to {to}`"
        ),
        _ => error.into(),
    })?;
    let change = GlobalChange::Switchover { target: to.to_owned() };
    Ok(control.change_global(&view.config.id, &change)?)
}

fn fail_over(args: &FailoverArgs) -> anyhow::Result<()> {
    let (database, started, to) = (find(&args.of)?, Instant::now(), &args.to);
    let (control, view) = database.region(to)?;
    let has_conflict = view.regions.iter().any(|region| region.conflict);
    let is_settled = view.state() == RegionState::Primary && !has_conflict;
    // It may have been promoted by an earlier run of this command.
    if is_settled && view.primary_writer().is_some_and(|writer| writer.ready) {
        bail!("region {to} is already the primary");
    }
    report::loss(&view).iter().for_each(|line| say(line));
    if !args.allow_data_loss {
        bail!("nothing was changed; add --allow-data-loss to fail over to {to}");
    }
    // Its storage nodes may still be starting.
    let (change, asked) = (GlobalChange::Failover { target: to.clone() }, Instant::now());
    let begun = loop {
        match control.change_global(&view.config.id, &change) {
            Err(error) if error.is_temporary() && asked.elapsed() < ACCEPTED_WITHIN => {
                say(&format!("waiting for region {to}: {error}"));
                std::thread::sleep(Duration::from_secs(1));
            }
            answer => break answer?,
        }
    };
    finish(&args.of, &database, (&begun, to), ("failover", started))
}

/// Whether an instance runs on a region's volume, ready or not.
fn has_instances(database: &GlobalDatabase, region: &str) -> bool {
    let Ok((control, view)) = database.region(region) else { return false };
    let volume = view.status(region).and_then(|own| own.volume);
    let instances = control.status().map(|status| status.instances).unwrap_or_default();
    instances.iter().any(|of| {
        let lives = of.heartbeat.state != "stopped" && of.seen_ms_ago < INSTANCE_SILENT_MS;
        lives && Some(of.heartbeat.volume) == volume
    })
}

/// Waits for the new primary, and says what has happened.
fn finish(
    args: &GlobalArgs,
    database: &GlobalDatabase,
    (begun, to): (&GlobalView, &str),
    (operation, started): (&str, Instant),
) -> anyhow::Result<()> {
    let mut told = Instant::now();
    let progress = &mut |view: &GlobalView| {
        if told.elapsed() >= REPORT_EVERY {
            told = Instant::now();
            let step = match view.state() {
                RegionState::Secondary => {
                    format!("waiting for the end of the log from {}", view.config.primary())
                }
                RegionState::Primary => format!("promoting an instance in {to}"),
                RegionState::Waiting => "waiting for the other regions".to_owned(),
                _ => format!("fencing the volume in {to}"),
            };
            let problem = view.status(to).and_then(|own| own.problem.as_ref());
            let problem = problem.map_or_else(String::new, |why| format!(": {why}"));
            say(&format!("{step} ({} s){problem}", started.elapsed().as_secs()));
        }
    };
    let mut view = database.wait_for_primary(begun, to, PRIMARY_WITHIN, progress)?;
    // An instance that is still starting will take the writes.
    while view.primary_writer().is_none() && has_instances(database, to) {
        ensure!(
            started.elapsed() < PRIMARY_WITHIN,
            "region {to} is the primary, but none of its instances takes writes; see `sixfold status` there"
        );
        progress(&view);
        std::thread::sleep(POLL_EVERY);
        view = database.wait_for_primary(begun, to, PRIMARY_WITHIN, progress)?;
    }
    let (from, ms) = (begun.config.primary(), started.elapsed().as_millis() as u64);
    let (name, term) = (&view.config.name, view.config.term());
    let writer = view.primary_writer().map(|writer| &writer.name);
    let done = json!({
        "name": name, "from": from, "to": to, "term": term, "writer": writer, "ms": ms,
        "position": view.config.terms.last().map(|term| term.begins.to_string()),
    });
    let text = match writer {
        Some(writer) => {
            format!("{to} is the primary of {name}; {writer} takes writes (term {term}, {ms} ms)")
        }
        None => format!(
            "{to} is the primary of {name} (term {term}); start an instance there to take writes"
        ),
    };
    print(args.json, &json!({ operation: done }), &text)
}
