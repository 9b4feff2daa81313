//! Streams a base backup into a volume. Nothing of it touches a local disk.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use types::Lsn;

use super::load::Loader;
use super::server::lsn;
use crate::libpq::{Connection, Received, Reply, first_row};
use crate::tar::{self, Event};

/// Without `WAIT false` the server would wait for its WAL archive.
const COMMAND: &str =
    "BASE_BACKUP (LABEL 'sixfold import', CHECKPOINT 'fast', WAIT false, MANIFEST 'no')";
const TURN: Duration = Duration::from_millis(20);

/// Hands every file to the loader. Returns where the WAL that makes the files consistent begins and ends.
pub(super) fn copy(
    connection: &mut Connection<'_>,
    loader: &mut Loader<'_, '_>,
) -> anyhow::Result<(Lsn, Lsn)> {
    connection.send(COMMAND)?;
    // The start, the tablespaces, the archives, the end.
    let (mut answers, mut is_copied) = (Vec::new(), false);
    while let Some(reply) = connection.reply()? {
        match reply {
            Reply::Rows(rows) => answers.push(rows),
            Reply::Copy => is_copied = archives(connection, loader)?,
            Reply::Done => {}
        }
    }
    let [start, _, end] = <[_; 3]>::try_from(answers)
        .ok()
        .filter(|_| is_copied)
        .context("the base backup is incomplete")?;
    let ([start], [end]) = (first_row(start)?, first_row(end)?);
    Ok((lsn(&start)?, lsn(&end)?))
}

/// Reads one archive for each tablespace; false if the last is cut short, which the server then explains.
fn archives(connection: &mut Connection<'_>, loader: &mut Loader<'_, '_>) -> anyhow::Result<bool> {
    let (mut reader, mut prefix) = (tar::Reader::default(), String::new());
    loop {
        let message = match connection.receive(TURN)? {
            Received::Message(message) => message,
            Received::End => return Ok(reader.is_between_files()),
            Received::Nothing => {
                loader.target.turn(Duration::ZERO)?;
                loader.target.context.check_interrupt()?;
                continue;
            }
        };
        match message.bytes().split_first() {
            Some((b'n', names)) => {
                ensure!(reader.is_between_files(), "an archive of the base backup is cut short");
                let mut names = names.split(|byte| *byte == 0);
                let name = String::from_utf8_lossy(names.next().unwrap_or_default());
                (reader, prefix) = Default::default();
                if name != "base.tar" {
                    let oid: Option<u32> =
                        name.strip_suffix(".tar").and_then(|oid| oid.parse().ok());
                    let oid = oid.with_context(|| {
                        format!("the base backup has an unknown archive, {name}")
                    })?;
                    loader.tablespace(oid, names.next().unwrap_or_default());
                    prefix = format!("pg_tblspc/{oid}/");
                }
            }
            Some((b'd', mut bytes)) => {
                while let Some(event) = reader.next(&mut bytes).map_err(anyhow::Error::msg)? {
                    match event {
                        Event::File { name, size } => {
                            loader.begin(
                                &format!("{prefix}{}", name.trim_start_matches("./")),
                                size,
                            )?;
                        }
                        Event::Data(bytes) => loader.data(bytes)?,
                        Event::End => loader.end()?,
                    }
                }
            }
            Some((b'p', _)) => {}
            _ => bail!("the base backup has a message of an unknown kind"),
        }
    }
}
