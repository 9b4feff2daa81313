//! `cluster create` and `cluster modify`.

use admin::Terminal;
use admin::clusters::{self, CreateOptions, ModifyOptions, Requested};
use registry::Client;

use super::args::{CreateArgs, ModifyArgs, Settings, Target};
use super::password::read_password;
use super::{changes, declaration, print};
use crate::output::say;

fn settings(args: &Settings) -> anyhow::Result<clusters::Settings> {
    let mut settings = clusters::Settings::default();
    settings.password = args.password_file.as_deref().map(read_password).transpose()?;
    (settings.user, settings.parameters) = (args.user.clone(), args.set.clone());
    (settings.auto_pause, settings.write_forwarding) = (args.auto_pause, args.write_forwarding);
    settings.class.clone_from(&args.class);
    settings.backup_retention = args.backup_retention;
    (settings.pooler, settings.pooler_connections) = (args.pooler, args.pooler_connections);
    settings.declared = args.declare.as_deref().map(declaration::read).transpose()?;
    Ok(settings)
}

pub(super) fn create(control: &Client, args: &CreateArgs) -> anyhow::Result<()> {
    let (mut options, of) = (CreateOptions::default(), &args.target.of);
    (options.engine, options.engine_version) = (args.engine.clone(), args.engine_version.clone());
    (options.instances, options.port) = (args.instances.into(), args.port);
    (options.database, options.existing_volume) = (args.database.clone(), args.existing_volume);
    (options.locale, options.encoding) = (args.locale.clone(), args.encoding.clone());
    options.icu_locale.clone_from(&args.icu_locale);
    options.requires_password = of.list.cluster.deployment()?.is_some();
    options.settings = settings(&args.settings)?;
    finish(control, &args.target, clusters::create(control, &of.name, &options, &Terminal)?, None)
}

pub(super) fn modify(control: &Client, args: &ModifyArgs) -> anyhow::Result<()> {
    let (mut options, name) = (ModifyOptions::default(), &args.target.of.name);
    (options.unset, options.no_auto_pause) = (args.unset.clone(), args.no_auto_pause);
    options.drops_unreadable = args.drop_unreadable;
    options.settings = settings(&args.settings)?;
    if options.settings.declared.as_ref().is_some_and(|new| new.declaration.hba.is_empty()) {
        warn_of_removed_rules(control, name);
    }
    let requested = clusters::modify(control, name, &options, &Terminal)?;
    finish(control, &args.target, requested, Some(&changes::cluster_modified(args)))
}

/// A template that has failed leaves an empty file, which removes the rules that keep clients out.
/// They are printed so that they can be put back.
fn warn_of_removed_rules(control: &Client, name: &str) {
    // The change itself reports a cluster that cannot be read.
    let status = control.observe_cluster(name).ok();
    let declared = status.and_then(|status| status.cluster.options.declaration.clone());
    if let Some(old) = declared.filter(|old| !old.hba.is_empty()) {
        say(&format!(
            "warning: the declaration has no `hba`, so only the shared rules will decide who may connect. If it is accepted, it removes these:\n  {}",
            old.hba.join("\n  ")
        ));
    }
}

fn finish(
    control: &Client,
    target: &Target,
    requested: Requested,
    summary: Option<&str>,
) -> anyhow::Result<()> {
    let generated = requested.generated_password.clone();
    // At once, since the wait may fail or be interrupted.
    if let Some(password) = &generated {
        say(&format!("generated password: {password}"));
    }
    let status = if target.no_wait {
        requested.status.into()
    } else {
        clusters::wait_until_in_force(control, requested, &Terminal)?
    };
    if let Some(summary) = summary {
        changes::announce(target, summary)?;
    }
    print::cluster(control, &status, generated.as_deref(), target.of.list.json)
}
