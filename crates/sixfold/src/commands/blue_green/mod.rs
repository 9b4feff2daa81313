//! `sixfold blue-green`: creates, shows, switches and deletes blue/green deployments. JSON field names are a contract.

pub(crate) mod args;

use admin::Terminal;
use admin::migration::Context;
use admin::operation::blue_green::{self, Report, State};
use admin::operation::{self, CreateGreen, Kind, RemoveGreen, SwitchToGreen};
use admin::records::deployments::Green;
use anyhow::{Context as _, bail, ensure};
use input::plural;
use registry::{Client, WRITER_ENDPOINT};
use serde_json::json;
use system::signals;

use self::args::{BlueGreenCommand, CreateArgs, SwitchArgs, Target};
use crate::cli::migration::front_end;
use crate::output::{print_either, row, table};

/// Runs a subcommand.
pub(crate) fn run(command: BlueGreenCommand) -> anyhow::Result<()> {
    match command {
        BlueGreenCommand::Create(args) => create(&args),
        BlueGreenCommand::List(list) => {
            let all = Report::all(&Client::new(&list.cluster.control_address()?))?;
            print_either(list.json, &json!({ "deployments": all }), || text(&all))
        }
        BlueGreenCommand::Show(target) => {
            let (context, report) = open(&target)?;
            show(&context, &report, target.list.json)
        }
        BlueGreenCommand::Switchover(args) => switch(&args, false),
        BlueGreenCommand::SwitchBack(args) => switch(&args, true),
        BlueGreenCommand::Delete { target, keep_green } => delete(&target, keep_green),
    }
}

/// The latest that goes by this name.
fn find(control: &Client, name: &str) -> anyhow::Result<Report> {
    let is_it = |it: &Report| {
        [&it.id, &it.name, &it.cluster, &it.deployment.green_name].iter().any(|own| *own == name)
    };
    let found = Report::all(control)?.into_iter().rfind(is_it);
    found.with_context(|| {
        format!(
            "{} has no blue/green deployment; see `sixfold blue-green list`",
            input::abbreviate(name, 80)
        )
    })
}

fn open(target: &Target) -> anyhow::Result<(Context, Report)> {
    let context = target.user.context(&target.list.cluster, None)?;
    let report = find(&context.control, &target.name)?;
    Ok((context, report))
}

fn perform(context: &Context, blue: Option<&String>, kind: &impl Kind) -> anyhow::Result<()> {
    let blue = blue.context("blue has been deleted")?;
    signals::install()?;
    operation::perform(&front_end(&context.control, Ok(context.clone())), blue, kind, &Terminal).1
}

fn create(args: &CreateArgs) -> anyhow::Result<()> {
    let context = args.migration.context(&args.list.cluster, Some(&args.programs))?;
    let blue = context.control.observe_cluster(&args.name)?.cluster;
    let green = Green {
        set: args
            .set
            .iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()))
            .collect(),
        unset: args.unset.iter().map(|name| name.to_ascii_lowercase()).collect(),
        class: args.class.clone(),
        ..Green::new(&context, &blue, args.engine_version.as_deref())?
    };
    let new = CreateGreen::new(&context.control, &blue, &blue.name, green, Default::default())?;
    perform(&context, Some(&blue.name), &new)?;
    show(&context, &find(&context.control, &new.deployment.identifier())?, args.list.json)
}

fn switch(args: &SwitchArgs, leads_back: bool) -> anyhow::Result<()> {
    let (context, mut report) = open(&args.target)?;
    // A command that is repeated must not undo itself.
    if report.deployment.leads_back() != leads_back {
        let cluster = &report.cluster;
        let reversed = report.reverses.as_ref().filter(|_| report.state != State::Switched);
        let Some(reversed) = reversed.and_then(|id| find(&context.control, id).ok()) else {
            ensure!(
                !leads_back,
                "cluster {cluster} has no way back; only `sixfold blue-green switchover --reversible` keeps one"
            );
            bail!(
                "cluster {cluster} has no green that waits for a switchover; see `sixfold blue-green show {cluster}`"
            );
        };
        report = reversed;
    }
    let kind = SwitchToGreen {
        deployment: report.deployment.id,
        timeout_seconds: args.timeout.as_secs(),
        is_reversible: args.reversible,
    };
    perform(&context, report.blue.as_ref(), &kind)?;
    show(&context, &find(&context.control, &report.id)?, args.target.list.json)
}

/// The command that gives a deployment's green the name.
fn switch_command(report: &Report) -> String {
    let verb = if report.deployment.leads_back() { "switch-back" } else { "switchover" };
    format!("sixfold blue-green {verb} {}", report.cluster)
}

fn delete(target: &Target, keeps_green: bool) -> anyhow::Result<()> {
    let context = target.user.context(&target.list.cluster, None)?;
    let (found, name) = (find(&context.control, &target.name), &target.name);
    if found.is_err() && blue_green::remove_leftovers(&context, name)? {
        let text = || {
            format!("removed the role and the publications of an earlier deployment from {name}")
        };
        return print_either(target.list.json, &json!({ "deleted": null, "kept": name }), text);
    }
    let report = found?;
    let keeps_green = keeps_green || report.reverses.is_some();
    let is_only_a_record = blue_green::forget(&context.control, &report.deployment)?;
    if is_only_a_record {
        blue_green::remove_leftovers(&context, &report.cluster)?;
    } else {
        ensure!(
            !keeps_green
                || report.reverses.is_some()
                || report.green.is_some() && report.state != State::Creating,
            "there is no finished green to keep; leave out --keep-green"
        );
        perform(
            &context,
            report.blue.as_ref(),
            &RemoveGreen { deployment: report.deployment.id, keeps_green },
        )?;
    }
    let kept = if is_only_a_record {
        report.blue.as_ref()
    } else {
        report.green.as_ref().filter(|_| keeps_green)
    };
    print_either(target.list.json, &json!({ "deleted": report.id, "kept": kept }), || {
        let kept = kept.map(|name| format!("; cluster {name} stays")).unwrap_or_default();
        format!("deleted the blue/green deployment of {}{kept}", report.cluster)
    })
}

fn side(control: &Client, name: Option<&String>) -> String {
    let Some(status) = name.and_then(|name| control.observe_cluster(name).ok()) else {
        return "none".to_owned();
    };
    let cluster = &status.cluster;
    let address = cluster.client_address(WRITER_ENDPOINT).unwrap_or_default();
    format!("cluster {}, {}, {}, at {address}", cluster.name, cluster.engine, status.state.as_str())
}

fn show(context: &Context, report: &Report, as_json: bool) -> anyhow::Result<()> {
    let (mut json, Report { id, cluster, blue, green, .. }) = (json!(report), report);
    let mut lines = vec![
        format!("blue/green deployment {id} of {cluster}: {}", report.state.as_str()),
        format!("  blue:  {}", side(&context.control, blue.as_ref())),
        format!("  green: {}", side(&context.control, green.as_ref())),
    ];
    if report.reverses.is_some() && report.state != State::Switched {
        lines.push("this is the way back from a switchover: blue is the cluster that serves now, and green the one that it has replaced".to_owned());
    }
    lines.extend(
        report.operation.iter().map(|summary| format!("unfinished {}: {summary}", summary.noun)),
    );
    lines.extend(report.problem.iter().map(|problem| format!("why it failed: {problem}")));
    lines.extend(report.obstacles.iter().map(|why| format!("the switchover is blocked: {why}")));
    if let Some(found) = &report.comparison {
        lines.push(format!(
            "compared at {} in {:.1} s, and found equal: {} with {}, and {}",
            found.time,
            found.duration_ms as f64 / 1000.0,
            plural(found.tables, "table"),
            plural(found.rows, "row"),
            plural(found.materialized_views, "materialized view")
        ));
        lines.extend(
            found.repaired.iter().map(|table| format!("  {table} differed, and was copied again")),
        );
    }
    match report.health(context) {
        Some(Ok(health)) => {
            json["replication"] = json!({ "lag_bytes": health.lag_bytes, "is_streaming": health.is_streaming, "failures": health.failures, "changes": health.changes });
            let verb = if health.is_streaming {
                "follows blue"
            } else {
                "is not connected to blue (see its writer's log)"
            };
            lines.push(format!(
                "green {verb}, and is {} of WAL behind",
                input::size::format(health.lag_bytes)
            ));
            lines.push(match health.changes.join(", ").as_str() {
                "" if !health.is_streaming => {
                    format!("applying a change has failed {}", plural(health.failures, "time"))
                }
                "" if !report.obstacles.is_empty() => {
                    "nothing else blocks the switchover".to_owned()
                }
                "" if report.reverses.is_some() => format!(
                    "return to it with `{}`, or give that up with `sixfold blue-green delete {cluster}`",
                    switch_command(report)
                ),
                "" => format!("test it, then run `{}`", switch_command(report)),
                changes => format!("these changes of blue block the switchover: {changes}"),
            });
        }
        Some(Err(error)) => {
            json["replication"] = json!({ "problem": format!("{error:#}") });
            lines.push(format!("cannot tell how green follows: {error:#}"));
        }
        None if report.state == State::Switched => {
            lines.extend(report.pause_ms.map(|ms| format!("writes paused for {ms} ms")));
            let mut all = Report::all(&context.control)?.into_iter();
            let way_back = all.find(|other| other.reverses.as_ref() == Some(id));
            lines.extend(blue.iter().map(|old| match &way_back {
                Some(back) if back.state == State::Available => format!(
                    "{old} follows {cluster}; return to it with `{}`, or give that up with `sixfold blue-green delete {cluster}`",
                    switch_command(back)
                ),
                Some(back) => format!("the way back to {old} is {}; see `sixfold blue-green show {cluster}`", back.state.as_str()),
                None => format!("{old} is read-only; delete it with `sixfold cluster delete {old} --yes`"),
            }));
            json["way_back"] = json!(way_back);
        }
        None => {}
    }
    print_either(as_json, &json, || lines.join("\n"))
}

fn text(all: &[Report]) -> String {
    if all.is_empty() {
        return "there is no blue/green deployment".to_owned();
    }
    let mut rows = vec![row(["deployment", "cluster", "state", "blue", "green", "version"])];
    for it in all {
        let [blue, green] = [&it.blue, &it.green].map(|name| name.as_deref().unwrap_or("-"));
        rows.push(row([&it.id, &it.cluster, it.state.as_str(), blue, green, &it.engine_version]));
    }
    let mut out = String::new();
    table(&mut out, &rows);
    out.trim_start().to_owned()
}
