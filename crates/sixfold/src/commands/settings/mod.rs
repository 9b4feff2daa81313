//! `sixfold settings`: a database's settings. JSON field names are a contract.

pub(crate) mod args;

use admin::settings::{Setting, SettingState};
use local::Layout;
use registry::Client;
use serde_json::json;

use crate::output::{print_either, print_result, row, table};
use args::{ResetArgs, SettingsCommand, ShowArgs};

/// Runs the command.
pub(crate) fn run(command: &SettingsCommand) -> anyhow::Result<()> {
    match command {
        SettingsCommand::Show(args) => show(args),
        SettingsCommand::Reset(args) => reset(args),
    }
}

fn show(ShowArgs { names, of }: &ShowArgs) -> anyhow::Result<()> {
    let control = Client::new(&of.cluster.control_address()?);
    let volume = admin::volumes::find_selected(&control, &of.volume)?;
    let mut all = admin::settings::show(&control, &volume)?;
    all.select(names);
    let json = json!({ "volume": volume.name, "settings": all.settings, "notes": all.notes });
    print_either(of.json, &json, || {
        let mut rows = vec![row(["name", "value", "origin", ""])];
        rows.extend(all.settings.iter().map(row_of));
        let mut out = String::new();
        table(&mut out, &rows);
        format!("{}\n{}", out.trim_start(), all.notes.join("\n"))
    })
}

fn row_of(setting: &Setting) -> Vec<String> {
    let origin = match (&setting.inherited_from, setting.origin) {
        (Some(source), _) => format!("inherited from {source}"),
        (None, "alter_system") => "ALTER SYSTEM".to_owned(),
        (None, "command_line") => "--set".to_owned(),
        (None, other) => other.replace('_', " "),
    };
    let note = match (setting.state, &setting.running) {
        (SettingState::PendingRestart, Some(now)) => format!("needs a restart; now {now}"),
        (SettingState::PendingRestart, None) => "needs a restart".to_owned(),
        (SettingState::Overridden, _) => "overridden".to_owned(),
        _ => setting.reason.map(|reason| format!("left out: {reason}")).unwrap_or_default(),
    };
    let value = setting.value.as_deref().map(|value| if value.is_empty() { "''" } else { value });
    row([&setting.name, value.unwrap_or("-"), &origin, &note])
}

fn reset(args: &ResetArgs) -> anyhow::Result<()> {
    let layout = Layout::new(&args.dir.dir)?;
    let instance = match layout.saved_file().exists() {
        true => local::writer_dir(&layout)?,
        false => layout.dir,
    };
    let lines = compute::server::reset::request(&instance, &args.names)?;
    match lines.is_empty() {
        true => print_result("ALTER SYSTEM has set nothing"),
        false => print_result(&format!("the next start resets:\n  {}", lines.join("\n  "))),
    }
}
