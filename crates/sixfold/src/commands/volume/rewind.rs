//! `sixfold volume rewind`: restores an earlier point and moves the volume's name to it, or moves the name back.

use std::time::{Duration, Instant};

use admin::Terminal;
use admin::restore::Planned;
use anyhow::{Context as _, ensure};
use clap::Args;
use registry::{Client, DeleteVolume, NameSuffix, Rewind, Rewound, VolumeInfo};
use serde_json::json;

use super::{client, no_such};
use crate::cli::ListArgs;
use crate::cli::master_key::MasterKeyArgs;
use crate::commands::restore::args::{MethodArgs, TargetArgs};
use crate::output::{print_result, say};
use system::signals;

/// Longest wait for the control plane, and then for the writer.
const TIMEOUT: Duration = Duration::from_secs(180);
/// An instance that is silent for longer is not running.
const SILENT_MS: u64 = 5_000;
const POLL_EVERY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(mut_group("TargetArgs", |group| group.arg("undo").required(true)))]
#[command(after_help = "Examples:
  sixfold volume rewind main --to-time '2026-03-01 14:02:55+00'
  sixfold volume rewind main --snapshot before-migration
  sixfold volume rewind main --undo                  back to where it was before the last rewind
  sixfold volume rewind main --undo main.undone-2    to any volume that was set aside

The database keeps running while the point is restored. Then its instances restart on the result, at the same
endpoints. The volume as it was is kept as NAME.before-N until you delete it.")]
pub(crate) struct RewindArgs {
    /// Volume name.
    pub name: String,
    #[command(flatten)]
    pub target: TargetArgs,
    /// Undo the last rewind, or go back to this volume that a rewind has set aside.
    #[arg(long, value_name = "VOLUME", num_args = 0..=1, default_missing_value = "", conflicts_with = "MethodArgs")]
    pub undo: Option<String>,
    #[command(flatten)]
    pub method: MethodArgs,
    #[command(flatten)]
    pub to: ListArgs,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
}

pub(super) fn run(args: &RewindArgs) -> anyhow::Result<()> {
    let (control, name) = (client(&args.to)?, args.name.as_str());
    let volumes = control.volumes()?;
    let old = volumes.iter().find(|volume| volume.name == name).with_context(|| no_such(name))?;
    let (base, suffix) = NameSuffix::split(name);
    ensure!(suffix.is_none(), "volume {name} is not in use; rewind {base} instead");
    ensure!(old.initialized, "volume {name} holds no database yet");
    let (new, planned) = match &args.undo {
        Some(kept) => (set_aside(&volumes, name, kept)?.id, None),
        None => {
            let (new, planned) = restore(args, &control)?;
            (new.id, Some(planned))
        }
    };

    let Rewound { volume, previous } = switch(&control, old, &Rewind { to: new })?;
    let waited = wait_for_writer(&control, &volume);
    let plan = planned.as_ref().map(|planned| &planned.plan);
    let (kept, last_commit) = (&previous.name, plan.and_then(|plan| plan.last_commit));
    let text = match plan {
        Some(plan) => format!(
            "rewound volume {name} to LSN {}{}\n\
             It has no replication slots, and its subscriptions are paused (max_logical_replication_workers = 0).\n\
             Its previous state is kept as {kept}; `sixfold volume rewind {name} --undo` returns to it.",
            plan.end,
            last_commit.map_or_else(String::new, |time| format!(", last commit at {time}")),
        ),
        None => format!("undid the rewind of volume {name}; its state until now is kept as {kept}"),
    };
    let value = json!({ "rewound": {
        "name": volume.name,
        "id": volume.id.to_string(),
        "lsn": plan.map(|plan| plan.end.to_string()),
        "last_commit_time": last_commit.map(|time| time.to_string()),
        "previous": { "name": kept, "id": previous.id.to_string() },
    }});
    print_result(&if args.to.json { format!("{value:#}") } else { text })?;
    waited.with_context(|| format!("volume {name} was rewound, but its writer is not ready yet"))
}

/// The volume named `kept`, or else the one that the last rewind has set aside.
fn set_aside<'a>(
    volumes: &'a [VolumeInfo],
    name: &str,
    kept: &str,
) -> anyhow::Result<&'a VolumeInfo> {
    let numbered = volumes.iter().filter_map(|volume| match NameSuffix::split(&volume.name) {
        (base, Some(suffix)) if base == name => Some((suffix.number()?, suffix, volume)),
        _ => None,
    });
    let names: Vec<&str> = numbered.clone().map(|(.., volume)| volume.name.as_str()).collect();
    let wanted = numbered.filter(|(_, suffix, volume)| match kept {
        "" => matches!(suffix, NameSuffix::Before(_)),
        kept => volume.name == kept,
    });
    wanted.max_by_key(|(number, ..)| *number).map(|(.., volume)| volume).with_context(|| {
        let choices = match names.is_empty() {
            true => String::new(),
            false => format!("; --undo can name {}", names.join(", ")),
        };
        match kept {
            "" => format!("volume {name} has no rewind to undo{choices}"),
            kept => format!("no rewind of volume {name} has set aside {kept}{choices}"),
        }
    })
}

/// Restores the target beside the volume, in place of what an interrupted rewind has left.
fn restore(args: &RewindArgs, control: &Client) -> anyhow::Result<(VolumeInfo, Planned)> {
    args.master_key.install();
    args.to.cluster.install_master_keys()?;
    let location = args.to.cluster.backup_location()?;
    let planned =
        Planned::new(Some(control), &location, &args.name, &args.target.target(), &Terminal)?;
    signals::install()?;
    let staged = format!("{}{}", args.name, NameSuffix::Rewinding);
    if let Some(left) = super::find(control, &staged)? {
        control.delete_volume(left.id, &DeleteVolume { force: true })?;
    }
    Ok((planned.run(control, &staged, args.method.method(), &Terminal)?.volume, planned))
}

fn switch(control: &Client, old: &VolumeInfo, request: &Rewind) -> anyhow::Result<Rewound> {
    say(&format!("fencing volume {} and switching", old.name));
    let begun = Instant::now();
    loop {
        let error = match control.rewind(old.id, request) {
            Ok(rewound) => return Ok(rewound),
            Err(error) => error,
        };
        if !error.is_temporary() || begun.elapsed() > TIMEOUT || signals::requests() > 0 {
            let advice =
                "the rewind did not finish; `sixfold volume list` shows whether the name has moved";
            return Err(error).context(advice);
        }
        say(&format!("retrying: {error}"));
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Waits until the volume takes writes, unless it has no running instance.
pub(crate) fn wait_for_writer(control: &Client, volume: &VolumeInfo) -> anyhow::Result<()> {
    let begun = Instant::now();
    let mut told = begun;
    loop {
        if let Ok(status) = control.status() {
            let mut running = status.instances.iter().filter(|of| of.seen_ms_ago < SILENT_MS);
            let is_served = running.any(|instance| instance.heartbeat.volume == volume.id);
            let writer = control.endpoints(volume.id, None).ok().and_then(|known| known.writer);
            if !is_served || writer.is_some_and(|writer| writer.ready) {
                return Ok(());
            }
        }
        ensure!(begun.elapsed() < TIMEOUT && signals::requests() == 0, "see `sixfold status`");
        if told.elapsed() >= REPORT_EVERY {
            say(&format!("waiting for the writer ({} s)", begun.elapsed().as_secs()));
            told = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}
