//! `sixfold volume rewind`: restores an earlier point and moves the volume's name to it, or moves the name back.

use admin::operation::{self, Rewind, Rewinding, Undo};
use admin::replication::{lost_slots, slots_note};
use admin::{FrontEnd, Terminal, volumes};
use anyhow::anyhow;
use clap::Args;
use registry::Rewound;
use serde_json::json;
use system::signals;

use super::client;
use crate::cli::ListArgs;
use crate::cli::master_key::MasterKeyArgs;
use crate::commands::restore::args::{MethodArgs, TargetArgs};
use crate::output::print_either;

#[derive(Debug, Args)]
#[command(mut_group("TargetArgs", |group| group.arg("undo").required(true)))]
#[command(after_help = "Examples:
  sixfold volume rewind main --to-time '2026-03-01 14:02:55+00'
  sixfold volume rewind main --snapshot before-migration
  sixfold volume rewind main --snapshot nightly --check
  sixfold volume rewind main --undo                  back to where it was before the last rewind
  sixfold volume rewind main --undo main.undone-2    to any volume that was set aside

The database keeps running while the point is restored. Then its writer shuts down, and the instances restart on the
result, at the same endpoints. The volume as it was is kept as NAME.before-N until you delete it, without the rows of
PostgreSQL's unlogged tables. If a writer has run since, an undo brings its replication slots back as lost.")]
pub(crate) struct RewindArgs {
    /// Volume name.
    pub name: String,
    #[command(flatten)]
    pub target: TargetArgs,
    /// Undo the last rewind, upgrade or import with --replace, or go back to this volume that was set aside.
    #[arg(long, value_name = "VOLUME", num_args = 0..=1, default_missing_value = "", conflicts_with = "MethodArgs")]
    pub undo: Option<String>,
    /// Find the target and run the checks, and change nothing.
    #[arg(long)]
    pub check: bool,
    #[command(flatten)]
    pub method: MethodArgs,
    #[command(flatten)]
    pub to: ListArgs,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
}

pub(super) fn run(args: &RewindArgs) -> anyhow::Result<()> {
    let (control, name) = (client(&args.to)?, args.name.as_str());
    operation::check_not_deployed(&control, name)?;
    let old = volumes::find(&control, name)?;
    let checked = |to: &str, lost: &[String]| {
        let mut value = json!({ "checked": { "name": name, "to": to } });
        if args.undo.is_some() {
            value["checked"]["lost_slots"] = json!(lost);
        }
        let note = slots_note(lost, "will be");
        print_either(args.to.json, &value, || format!("volume {name} can be rewound to {to}{note}"))
    };
    let front = FrontEnd::command(&control);
    let (Rewinding { planned, rewound, .. }, waited) = if let Some(kept) = args.undo.as_deref() {
        let kept = Some(kept).filter(|kept| !kept.is_empty());
        let returning = volumes::plan_undo(&control, &old, kept, &Terminal)?;
        if args.check {
            return checked(&returning.name, &lost_slots(&control, &returning, &Terminal));
        }
        signals::install()?;
        operation::perform(&front, name, &Undo { to: returning.id, replaced: old.id }, &Terminal)
    } else {
        volumes::check_rewindable(&control, &old)?;
        args.master_key.install();
        args.to.cluster.install_master_keys()?;
        let (location, target) = (args.to.cluster.backup_location()?, args.target.target());
        let request = Rewind::find(&control, &location, &old, &target, args.method.method())?;
        if args.check {
            let planned = operation::rehearse_rewind(&front, name, &request, &Terminal)?;
            return checked(&planned.plan.end.to_string(), &[]);
        }
        signals::install()?;
        operation::perform(&front, name, &request, &Terminal)
    };
    let Some(Rewound { volume, previous }) = rewound else {
        return waited.and(Err(anyhow!("another request has replaced volume {name} meanwhile")));
    };
    if waited.is_err() && !args.to.json {
        return waited;
    }
    let plan = planned.as_ref().map(|planned| &planned.plan);
    let (kept, last_commit) = (&previous.name, plan.and_then(|plan| plan.last_commit));
    let lost = plan.is_none().then(|| lost_slots(&control, &volume, &Terminal));
    let text = match plan {
        Some(plan) => format!(
            "rewound volume {name} to LSN {}{}{}\n\
             Its previous state is kept as {kept}; `sixfold volume rewind {name} --undo` returns to it.",
            plan.end,
            last_commit.map_or_else(String::new, |time| format!(", last commit at {time}")),
            admin::engines::restore_note(&plan.index.engine)
                + &volumes::copy_note(&control, &volume),
        ),
        None => format!(
            "{}; its state until now is kept as {kept}{}{}",
            volumes::describe_undo(&control, &volume, &previous),
            slots_note(lost.as_deref().unwrap_or_default(), "are"),
            volumes::inactive_note(&control, &volume)
        ),
    };
    let value = json!({ "rewound": {
        "name": volume.name,
        "id": volume.id.to_string(),
        "lsn": plan.map(|plan| plan.end.to_string()),
        "last_commit_time": last_commit.map(|time| time.to_string()),
        "activation": volumes::activation(&control, volume.id),
        "lost_slots": lost,
        "previous": { "name": kept, "id": previous.id.to_string() },
    }});
    print_either(args.to.json, &value, || text)?;
    waited
}
