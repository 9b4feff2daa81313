//! Instances that a host agent manages. The agent logs in with the daemon's account on the Unix socket.

use std::ffi::OsString;
use std::process::Command;

use agent::Instance;
use engine::{CERTIFICATE_FILE, KEY_FILE, Place};
use registry::MasterUser;

/// A new database gets its master user at once, so that it never has an account without a password.
pub(crate) fn command_line(instance: &Instance, command: &mut Command) {
    command.args(["--engine=mysql", "--engine-version", &instance.engine.version]);
    let of_class =
        instance.size().into_iter().flat_map(|size| size.defaults(instance.engine.profile()));
    let of_class = of_class.filter(|(name, _)| !instance.parameters.contains_key(*name));
    command.args(of_class.map(|(name, value)| format!("--set={name}={value}")));
    for name in ["USER", "PASSWORD", "PASSWORD_HASH", "DATABASE"] {
        command.env_remove(format!("SIXFOLD_MYSQL_{name}"));
    }
    if let Some(MasterUser { name, verifier }) = &instance.master {
        command.env("SIXFOLD_MYSQL_USER", name).env("SIXFOLD_MYSQL_PASSWORD_HASH", verifier);
    }
}

/// If the instance has one, and unless the user's parameters name a certificate or a key.
pub(crate) fn use_certificate(instance: &Instance, place: &Place, command: &mut Command) {
    let files = [("ssl_cert", CERTIFICATE_FILE), ("ssl_key", KEY_FILE)];
    let is_given =
        |option: &str| instance.parameters.keys().any(|name| name.eq_ignore_ascii_case(option));
    let dir = &place.dir;
    if files.iter().any(|(option, file)| is_given(option) || !dir.join(file).exists()) {
        return;
    }
    for (option, file) in files {
        let mut setting = OsString::from(format!("--set={option}="));
        setting.push(dir.join(file));
        command.arg(setting);
    }
}

pub(crate) fn reload_certificate(place: &Place) -> anyhow::Result<()> {
    mysql::administration::reload_certificate(
        &mut place.connect(|| Ok(mysql::connect(&place.dir)?))?,
    )
}

pub(crate) fn set_up(
    place: &Place,
    master: &MasterUser,
    database: Option<&str>,
) -> anyhow::Result<()> {
    let mut session = place.connect(|| Ok(mysql::connect(&place.dir)?))?;
    mysql::administration::define_administrator(&mut session, &master.name, &master.verifier)?;
    if let Some(database) = database {
        session
            .query(&format!("CREATE DATABASE IF NOT EXISTS {}", mywire::identifier(database)))?;
    }
    Ok(())
}
