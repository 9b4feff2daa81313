//! `sixfold volume upgrade`: a later major version. JSON field names are a contract.

use std::sync::{Mutex, PoisonError};

use admin::migration::{Upgrade, Upgraded, check_upgrade};
use admin::{Progress, Terminal, operation};
use anyhow::anyhow;
use clap::Args;
use serde_json::json;

use crate::cli::ListArgs;
use crate::cli::migration::{MigrationArgs, ProgramArgs, front_end};
use crate::output::print_either;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold volume upgrade main --to 18 --check     rehearse it on a clone; changes nothing
  sixfold volume upgrade main --to 18
  sixfold volume upgrade orders --to 18 --work-dir /mnt/scratch --control 10.0.0.1:7300
  sixfold volume upgrade shop --to 11.8
  sixfold volume rewind main --undo               back to the old version, as it was at the upgrade

The upgrade is first rehearsed on the schema. Then the writer shuts down, and pg_upgrade converts a copy of the volume's
system catalogs in --work-dir. Its instances restart on the new version, at the same endpoints, so every database host
needs that version installed. Logical replication slots are carried over; their consumers must have caught up. The old
volume is kept as NAME.before-N until you delete it.

A MariaDB volume is not copied: it is cloned, and its first writer runs mariadb-upgrade. The rehearsal names the tables
that this rebuilds, and the changed defaults under which statements fail.")]
pub(crate) struct UpgradeArgs {
    /// Volume name.
    pub name: String,
    /// The new major version.
    #[arg(long = "to", value_name = "VERSION")]
    pub major: String,
    /// Rehearse the whole upgrade on a clone while the database runs, and change nothing.
    #[arg(long)]
    pub check: bool,
    /// Drop all replication slots, with the changes that they have not delivered.
    #[arg(long)]
    pub drop_slots: bool,
    #[command(flatten)]
    pub migration: MigrationArgs,
    #[command(flatten)]
    pub programs: ProgramArgs,
    #[command(flatten)]
    pub list: ListArgs,
}

/// The terminal, which also keeps the warnings for the JSON.
#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Warnings {
    fn all(self) -> Vec<String> {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress for Warnings {
    fn say(&self, line: &str) {
        Terminal.say(line);
    }

    fn warn(&self, warning: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(warning.to_owned());
        Terminal.warn(warning);
    }

    fn is_cancelled(&self) -> bool {
        Terminal.is_cancelled()
    }
}

pub(super) fn run(args: &UpgradeArgs) -> anyhow::Result<()> {
    let (name, to) = (&args.name, &args.major);
    let mut context = args.migration.context(&args.list.cluster, Some(&args.programs))?;
    context.drops_slots = args.drop_slots;
    let warnings = Warnings::default();
    operation::check_not_deployed(&context.control, name)?;
    if args.check {
        let to = check_upgrade(&context, name, to, &warnings)?;
        let value = json!({ "checked": { "name": name, "engine_version": to.version, "warnings": warnings.all() } });
        return print_either(args.list.json, &value, || {
            format!("volume {name} can be upgraded to {} {}", to.profile().server, to.version)
        });
    }
    let request = operation::Upgrade::new(&context, name, to)?;
    let front = front_end(&context.control.clone(), Ok(context));
    let (upgraded, writer) = operation::perform(&front, name, &request, &warnings);
    let Some(Upgrade { volumes, from, to, pause, .. }) = upgraded else {
        return writer.and(Err(anyhow!("another request has upgraded volume {name} meanwhile")));
    };
    let Upgraded { volume, previous, advice, kept_slots, dropped_slots, .. } = volumes;
    let value = json!({ "upgraded": {
        "name": name,
        "id": volume.id.to_string(),
        "engine_version": to.version,
        "pause_ms": pause.as_millis() as u64,
        "kept_slots": kept_slots,
        "dropped_slots": dropped_slots,
        "warnings": warnings.all(),
        "previous": { "name": previous.name, "id": previous.id.to_string(), "engine_version": from.version },
    }});
    if writer.is_err() && !args.list.json {
        return writer;
    }
    let slots = |what: &str, names: &[String]| match names {
        [] => String::new(),
        names => format!("Replication slots {what}: {}\n", names.join(", ")),
    };
    print_either(args.list.json, &value, || {
        format!(
            "upgraded volume {name} from {} {} to {}; writes paused for {:.1} s\n\
             {}{}{}The old volume is kept as {}; `sixfold volume rewind {name} --undo` returns to it.",
            from.profile().server,
            from.version,
            to.version,
            pause.as_secs_f64(),
            slots("carried over", &kept_slots),
            slots("dropped", &dropped_slots),
            advice.map_or_else(String::new, |advice| format!("{advice}\n")),
            previous.name
        )
    })?;
    writer
}
