//! What a replica learns from its writer's server: a checkpoint to start from, and the least settings that
//! a standby must have.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use pgwal::ControlFile;
use pgwal::control_file::DbState;
use postgres::SimpleQueryMessage;
use types::Lsn;

use crate::relay::{allowlist, tunnel};

/// The file is read while it may be written.
const READS: u32 = 10;

/// See the module's description.
#[derive(Debug)]
pub struct Origin {
    /// The writer's control file after a checkpoint.
    pub control: ControlFile,
    /// Settings of which a standby needs at least its writer's, with the writer's values.
    pub least: Vec<(String, u64)>,
}

/// A session with the writer's server, by way of its daemon's relay, which takes the questions of `relay::allowlist`.
///
/// # Errors
/// When it does not take one.
pub fn connect(relay: &str) -> anyhow::Result<postgres::Client> {
    let (host, port) = tunnel::host_and_port(relay)?;
    postgres::Config::new()
        .host(&host)
        .port(port)
        .user("postgres")
        .dbname("postgres")
        .application_name("sixfold")
        .connect_timeout(Duration::from_secs(2))
        .connect(postgres::NoTls)
        .with_context(|| {
            format!("cannot reach the writer's replication relay at {relay} (its --relay address)")
        })
}

/// The rows that a fixed question gives, of which no field is null.
///
/// # Errors
/// When there is no such answer.
pub fn rows(server: &mut postgres::Client, question: &str) -> anyhow::Result<Vec<Vec<String>>> {
    let answer = server.simple_query(question).context("the server does not answer")?;
    let fields = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            Some((0..row.len()).map(|at| row.get(at).map(ToOwned::to_owned)).collect())
        }
        _ => None,
    };
    let rows: Option<Vec<Vec<String>>> = answer.iter().filter_map(fields).collect();
    rows.context("an answer with nothing in it")
}

impl Origin {
    /// Has the writer make a checkpoint, which logs the running transactions too, and reads where it is.
    ///
    /// # Errors
    /// When the writer does not do it.
    pub fn ask(relay: &str) -> anyhow::Result<Origin> {
        let mut writer = connect(relay)?;
        writer
            .batch_execute(allowlist::CHECKPOINT)
            .context("the writer did not complete a checkpoint")?;
        let mut control = read_control(&mut writer);
        for _ in 1..READS {
            if control.is_ok() {
                break;
            }
            control = read_control(&mut writer);
        }
        let control = control?;
        ensure!(control.state == DbState::InProduction, "the writer is {:?}", control.state);
        Ok(Origin { control, least: least(&mut writer)? })
    }

    /// The control file of a standby that starts from the checkpoint and serves once it has replayed it.
    #[must_use]
    pub fn standby(&self) -> ControlFile {
        let checkpoint = &self.control.checkpoint_copy;
        ControlFile {
            state: DbState::InArchiveRecovery,
            // Within the record: everything committed before the replica asked lies below.
            min_recovery_point: Lsn(self.control.checkpoint.0 + 8),
            min_recovery_timeline: checkpoint.timeline,
            backup_start_point: Lsn::ZERO,
            backup_end_point: Lsn::ZERO,
            backup_end_required: false,
            ..self.control.clone()
        }
    }
}

/// Settings of which a standby needs at least its writer's, with a server's values.
fn least(server: &mut postgres::Client) -> anyhow::Result<Vec<(String, u64)>> {
    let setting = |row: Vec<String>| match <[String; 2]>::try_from(row) {
        Ok([name, value]) => Ok((name, value.parse().context("a setting that is no number")?)),
        Err(_) => bail!("a setting is a name and a value"),
    };
    rows(server, allowlist::LEAST)?.into_iter().map(setting).collect()
}

/// A setting that a writer has more of than a standby: its replay has paused then, for good.
///
/// # Errors
/// When one of them does not answer.
pub fn outgrown(
    writer: &mut postgres::Client,
    standby: &mut postgres::Client,
) -> anyhow::Result<Option<String>> {
    exceeded(writer, &least(standby)?)
}

/// The same for a standby with these values.
///
/// # Errors
/// When the writer does not answer.
pub fn exceeded(
    writer: &mut postgres::Client,
    ours: &[(String, u64)],
) -> anyhow::Result<Option<String>> {
    let theirs = least(writer)?;
    let less =
        |(name, value): &(String, u64)| ours.iter().any(|(of, own)| of == name && own < value);
    Ok(theirs.into_iter().find(less).map(|(name, _)| name))
}

fn read_control(writer: &mut postgres::Client) -> anyhow::Result<ControlFile> {
    let text = rows(writer, allowlist::CONTROL)?.concat().concat();
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    let file: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
    let file = file.context("the writer sent an invalid control file")?;
    ControlFile::decode_any(&file).context("the writer's control file")
}
