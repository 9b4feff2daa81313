//! Lets `pg_dump` and the subscriptions log in to the source as this command has. They run as another user and get no
//! password in a connection string, which `ps` or the volume would show (rule M31).

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use durable::Access;

use super::session::{Endpoint, connection_string};

/// Options that mean the same for any user of this host.
const PASSED_ON: [&str; 8] = [
    "sslmode",
    "channel_binding",
    "ssl_min_protocol_version",
    "connect_timeout",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "user",
];
/// Options that name a file, and libpq's default for each in `~/.postgresql`.
const FILES: [(&str, &str); 4] = [
    ("sslrootcert", "root.crt"),
    ("sslcrl", "root.crl"),
    ("sslcert", "postgresql.crt"),
    ("sslkey", "postgresql.key"),
];

/// It has no `Debug`, as it may hold a password.
pub(super) struct Credentials {
    options: Vec<(&'static str, String)>,
}

impl Credentials {
    /// Logs in, and writes the password and the TLS files that it has used to `dir`, for the programs' user alone.
    pub fn write(source: &Endpoint<'_>, dir: &Path) -> anyhow::Result<Credentials> {
        let login = source.open(&[])?.connection.login();
        let owned = |(user, group)| Access::PRIVATE.user(user).group(group);
        let access = source.context.user.map_or(Access::PRIVATE, owned);
        let write = |name: &str, content: Option<Vec<u8>>| {
            let path = dir.join(format!("source.{name}"));
            content.map(|content| replace(&path, &content, access)).transpose()?;
            path.into_os_string().into_string().ok().context("--work-dir is not valid UTF-8")
        };
        let mut options = vec![("host", login.host.clone()), ("port", login.port.clone())];
        options.extend(
            PASSED_ON
                .iter()
                .chain(&["hostaddr"])
                .filter_map(|name| Some((*name, login.option(name)?.to_owned()))),
        );
        // Of several, this is the one that goes with the host.
        options.retain(|(name, value)| *name != "hostaddr" || !value.contains(','));
        let line = login.password.as_ref().map(|password| {
            format!("*:*:*:*:{}\n", password.replace('\\', "\\\\").replace(':', "\\:")).into_bytes()
        });
        options.push(("passfile", write("passfile", line)?));
        let home = std::env::home_dir().unwrap_or_default().join(".postgresql");
        for (name, usual) in FILES {
            let value = match login.option(name) {
                Some("system") if name == "sslrootcert" => "system".to_owned(),
                // A file that is absent here is absent there too, and not sought in a home that is closed to that user.
                given => write(
                    name,
                    fs::read(given.map_or_else(|| home.join(usual), PathBuf::from)).ok(),
                )?,
            };
            options.push((name, value));
        }
        Ok(Credentials { options })
    }

    pub fn connection_string(&self, database: &str) -> String {
        let options = self.options.iter().map(|(name, value)| (*name, value.as_str()));
        connection_string(options.chain([("dbname", database)]))
    }
}

/// A cutover writes these files while the command that follows the source does, so each write has its own draft.
fn replace(path: &Path, content: &[u8], access: Access) -> Result<(), durable::Error> {
    let draft = format!("source.draft-{:x}", registry::token());
    durable::replace_via(path, draft.as_ref(), |file| {
        access.apply(file).and_then(|()| file.write_all(content))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_commands_may_write_a_file_at_once() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("source.passfile");
        let write = || (0..100).try_for_each(|_| replace(&path, b"password", Access::PRIVATE));
        std::thread::scope(|scope| {
            let other = scope.spawn(write);
            write().and(other.join().expect("no panic"))
        })?;
        assert_eq!(fs::read(&path)?, b"password");
        assert_eq!(fs::read_dir(&dir)?.count(), 1);
        Ok(())
    }
}
