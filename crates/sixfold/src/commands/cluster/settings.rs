//! `cluster create` and `cluster modify`: from options to a request.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use registry::{
    Client, ClusterChange, ClusterSpec, ClusterStatus, EngineVersion, InstanceSpec, MasterUser,
    Parameters, WriteForwarding,
};

use super::args::{CreateArgs, ModifyArgs, Settings, Target};
use super::{free_names, print, wait};
use crate::output::say;

const PASSWORD_BYTES_MAX: u64 = 1024;

fn read_password(file: &Path) -> anyhow::Result<String> {
    let path = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", file.display()))?;
    let text = input::file::decode(&bytes).unwrap_or_default();
    let password = text.trim_end_matches(['\r', '\n']);
    let is_line = !password.is_empty() && !password.contains(['\n', '\0']);
    ensure!(
        is_line && bytes.len() as u64 <= PASSWORD_BYTES_MAX,
        "{} must hold the password on one line, of at most {PASSWORD_BYTES_MAX} bytes",
        file.display()
    );
    Ok(password.to_owned())
}

fn generate_password() -> anyhow::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("cannot read /dev/urandom")?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// The master user, and its password if that was generated.
fn master(
    settings: &Settings,
    engine: &EngineVersion,
    known: Option<&MasterUser>,
) -> anyhow::Result<(MasterUser, Option<String>)> {
    let usual = engine.profile().superuser;
    let name = settings.user.as_deref().or(known.map(|it| it.name.as_str())).unwrap_or(usual);
    let password =
        settings.password_file.as_deref().map_or_else(generate_password, read_password)?;
    let master = agent::master_user(engine, name, &password)?;
    Ok((master, settings.password_file.is_none().then_some(password)))
}

fn write_forwarding(settings: &Settings) -> Option<WriteForwarding> {
    settings.write_forwarding.map(|is_on| WriteForwarding { local: is_on, global: is_on })
}

fn parameters(settings: &Settings, engine: &EngineVersion) -> anyhow::Result<Parameters> {
    let all = settings.set.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    let all: Parameters = all.collect();
    if let engine::ParameterCheck::ProgramsMissing(_) =
        admin::engines::of(engine).check_parameters(engine, &all)?
    {
        say(&format!(
            "warning: {engine} is not installed here, so the parameters are only checked at a reboot"
        ));
    }
    Ok(all)
}

fn engine(control: &Client, args: &CreateArgs) -> anyhow::Result<EngineVersion> {
    let name = &args.target.of.name;
    if args.existing_volume {
        let volume = control.volumes()?.into_iter().find(|volume| volume.name == *name);
        let volume = volume
            .with_context(|| format!("there is no volume {name}; see `sixfold volume list`"))?;
        return Ok(control.volume_with_engine(volume.id)?.engine);
    }
    let engine = args.engine.to_ascii_lowercase();
    let engine = registry::EngineProfile::named(&engine).map_or(&*engine, |known| known.name);
    let installed = control.hosts()?.into_iter().flat_map(|host| host.host.engines);
    let oldest = installed.filter(|it| it.name == engine).map(|it| it.version).min();
    // The control plane explains an engine that is not installed.
    let version =
        args.engine_version.clone().or(oldest).unwrap_or(EngineVersion::default().version);
    Ok(EngineVersion::new(engine, &version))
}

pub(super) fn create(control: &Client, args: &CreateArgs) -> anyhow::Result<()> {
    let (settings, of, engine) = (&args.settings, &args.target.of, engine(control, args)?);
    let is_asked =
        settings.user.is_some() || settings.password_file.is_some() || args.database.is_some();
    let is_needed = !args.existing_volume && of.list.cluster.deployment()?.is_some();
    let master = (is_asked || is_needed).then(|| master(settings, &engine, None)).transpose()?;
    let (master, generated) = master.unzip();
    let names = free_names(control, &of.name, args.instances.into())?.into_iter();
    let status = control.create_cluster(&ClusterSpec {
        name: of.name.clone(),
        parameters: parameters(settings, &engine)?,
        engine,
        existing_volume: args.existing_volume,
        port: args.port,
        master,
        database: args.database.clone(),
        auto_pause_seconds: settings.auto_pause.map(|time| time.as_secs()),
        write_forwarding: write_forwarding(settings).unwrap_or_default(),
        instances: names.map(|name| InstanceSpec { name, ..InstanceSpec::default() }).collect(),
        ..ClusterSpec::default()
    })?;
    finish(control, &args.target, status, generated.flatten())
}

pub(super) fn modify(control: &Client, args: &ModifyArgs) -> anyhow::Result<()> {
    let (settings, name) = (&args.settings, &args.target.of.name);
    let (mut cluster, mut changes, mut generated) =
        (control.cluster(name)?.cluster, Vec::new(), None);
    if !settings.set.is_empty() || !args.unset.is_empty() {
        cluster
            .parameters
            .retain(|name, _| !args.unset.iter().any(|it| it.eq_ignore_ascii_case(name)));
        cluster.parameters.extend(parameters(settings, &cluster.engine)?);
        changes.push(ClusterChange::Parameters(cluster.parameters));
    }
    if settings.auto_pause.is_some() || args.no_auto_pause {
        changes.push(ClusterChange::AutoPause(settings.auto_pause.map(|time| time.as_secs())));
    }
    changes.extend(write_forwarding(settings).map(ClusterChange::WriteForwarding));
    if settings.user.is_some() || settings.password_file.is_some() {
        let (master, password) = master(settings, &cluster.engine, cluster.master.as_ref())?;
        changes.push(ClusterChange::Master(master));
        generated = password;
    }
    ensure!(!changes.is_empty(), "nothing to change; see `sixfold cluster modify --help`");
    finish(control, &args.target, control.change_cluster(name, changes)?, generated)
}

fn finish(
    control: &Client,
    target: &Target,
    status: ClusterStatus,
    generated: Option<String>,
) -> anyhow::Result<()> {
    // At once, since the wait may fail or be interrupted.
    if let Some(password) = &generated {
        say(&format!("generated password: {password}"));
    }
    let status = wait(control, target, status, None)?.context("the cluster has been deleted")?;
    print::cluster(control, &status, generated.as_deref(), target.of.list.json)
}
