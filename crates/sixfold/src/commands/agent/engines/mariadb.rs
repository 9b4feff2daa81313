//! MySQL instances. The agent logs in with the daemon's account on the Unix socket.

use std::process::Command;

use agent::Instance;
use mywire::quote;
use registry::{EngineVersion, MasterUser};

use super::Place;

pub(super) fn installed() -> Option<EngineVersion> {
    crate::system::mariadb::find().ok().map(|_| mysql::engine())
}

/// A new database gets its master user at once, so that it never has an account without a password.
pub(super) fn command_line(instance: &Instance, command: &mut Command) {
    command.arg("--engine=mysql");
    for name in ["USER", "PASSWORD", "PASSWORD_HASH", "DATABASE"] {
        command.env_remove(format!("SIXFOLD_MYSQL_{name}"));
    }
    if let Some(MasterUser { name, verifier }) = &instance.master {
        command.env("SIXFOLD_MYSQL_USER", name).env("SIXFOLD_MYSQL_PASSWORD_HASH", verifier);
    }
}

pub(super) fn set_up(
    place: &Place,
    master: &MasterUser,
    database: Option<&str>,
) -> anyhow::Result<()> {
    let mut session = mysql::connect(&place.dir)?;
    let (name, hash) = (quote(&master.name), quote(&master.verifier));
    for host in ["localhost", "%"] {
        let grant = format!("GRANT ALL ON *.* TO {name}@'{host}' IDENTIFIED BY PASSWORD {hash}");
        session.query(&format!("{grant} WITH GRANT OPTION"))?;
    }
    if let Some(database) = database {
        session
            .query(&format!("CREATE DATABASE IF NOT EXISTS `{}`", database.replace('`', "``")))?;
    }
    Ok(())
}
