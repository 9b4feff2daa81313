//! Work with the backup and the master key that must succeed for the services. It runs in a child process, as their user
//! and with their environment: root can read more than they can, and on NFS often less.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use backup::bucket::{Hazards, Store, rewrap};
use backup::format::keys::OWNER;
use backup::{Bucket as _, Location, catalog};
use encryption::{Key, KeyId};
use serde::{Deserialize, Serialize};
use system::say;
use types::ClusterId;

use super::files::Files;
use super::values::{Backup, MasterKey};
use crate::host::paths::{SERVICE_USER, service_user};

/// The object that holds [`Backup::marker`].
const MARKER: &str = "installation";
/// The folder of the objects that checks write and delete.
const CHECKS: &str = "checks";
const MOUNT_EVERYWHERE: &str = "mount the same shared file system there on every host";
/// What systemd gives a service.
pub(crate) const SYSTEMD_PATH: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// See the module's description. Each answers with the ids of the master keys that it has used, newest first.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Task {
    /// Writes, reads, lists and deletes an object. At a new location the first host looks for hazards and leaves the marker; the others look for it.
    CheckBackup { backup: Backup, owner: Owner, is_first: bool },
    /// Loads the keys.
    CheckKey(MasterKey),
    /// Wraps the backup's data keys with exactly these keys.
    Rewrap { backup: Backup, key: MasterKey },
}

/// Whose backups the location may hold.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Owner {
    Nobody,
    Cluster(#[serde(with = "registry::text")] ClusterId),
    /// A joining host does not know its cluster's id yet.
    Anybody,
}

impl Task {
    /// Has a child process do it.
    pub fn run(&self, files: &Files<'_>) -> anyhow::Result<Vec<String>> {
        if let Task::CheckBackup { backup, is_first, .. } = self {
            files.prepare_directory(backup, *is_first)?;
        }
        // This name also works after an upgrade has replaced the program.
        let mut command = Command::new("/proc/self/exe");
        command.args(["host", "task"]).current_dir("/");
        if files.has_systemd {
            command.env_clear().env("PATH", SYSTEMD_PATH);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot start a child process")?;
        let sent = child.stdin.take().context("it is piped")?.write_all(&serde_json::to_vec(self)?);
        let output = child.wait_with_output().context("cannot wait for a child process")?;
        let said = String::from_utf8_lossy(&output.stderr);
        let said = said.trim().trim_start_matches("sixfold: ");
        ensure!(
            output.status.success() || !said.is_empty(),
            "the check ended with {}",
            output.status
        );
        ensure!(output.status.success(), "{said}");
        sent?;
        Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect())
    }

    /// The backup's directory, if another host has written there first.
    fn shared_directory(&self) -> Option<&Path> {
        let Task::CheckBackup { backup, is_first: false, .. } = self else { return None };
        let Location::Directory(dir) = &backup.location else { return None };
        Some(dir)
    }

    fn perform(&self) -> anyhow::Result<Vec<KeyId>> {
        match self {
            Task::CheckBackup { backup, owner, is_first } => {
                check_backup(backup, *owner, *is_first).map(|()| Vec::new())
            }
            Task::CheckKey(key) => Ok(key.load()?.ids()),
            Task::Rewrap { backup, key } => {
                let keys = key.load()?;
                rewrap(&Store::open_with(&backup.location, &backup.s3)?, &keys).map(|_| keys.ids())
            }
        }
    }
}

/// The child process: performs the task on standard input, and returns its answer for standard output.
pub fn perform_task() -> anyhow::Result<String> {
    let task: Option<Task> = serde_json::from_reader(std::io::stdin().lock()).ok();
    let (task, user) = (task.context("standard input holds no task")?, service_user());
    user.iter().try_for_each(|user| user.become_for_good())?;
    let is_local = match &task {
        Task::CheckBackup { backup, .. } => matches!(backup.location, Location::Directory(_)),
        Task::CheckKey(_) | Task::Rewrap { .. } => true,
    };
    let ids = task.perform().map_err(|error| match user.filter(|_| is_local) {
        Some(user) => {
            let advice = task.shared_directory().and_then(|dir| uid_advice(dir, user.uid, &error));
            let (name, uid, advice) = (&user.name, user.uid, advice.unwrap_or_default());
            anyhow::anyhow!("as user {name} (uid {uid}): {error:#}{advice}")
        }
        None => error,
    })?;
    Ok(ids.iter().map(|id| format!("{id}\n")).collect())
}

/// Names the uid that the services' user needs, if access to a shared directory was denied because it has another.
fn uid_advice(dir: &Path, own: u32, error: &anyhow::Error) -> Option<String> {
    let owner = std::fs::metadata(dir).ok()?.uid();
    let is_denied = format!("{error:#}").contains("Permission denied");
    (is_denied && owner != own && owner != 0).then(|| {
        format!(
            "; the directory belongs to uid {owner}, which the user {SERVICE_USER} needs on every host. On a host \
             that has not joined yet, run `usermod -u {owner} {SERVICE_USER}`"
        )
    })
}

/// Prints what should be changed about a bucket that has passed the checks.
pub(crate) fn warn_about(backup: &Backup) {
    let Location::S3 { .. } = backup.location else { return };
    let hazards = Store::open_with(&backup.location, &backup.s3).and_then(|bucket| {
        bucket.get(MARKER)?;
        Hazards::find(&bucket, &[])
    });
    match hazards {
        Ok(hazards) => {
            let all = hazards.dangers.iter().chain(&hazards.warnings);
            all.for_each(|hazard| say(&format!("warning: {hazard}")));
        }
        Err(error) => say(&format!("warning: {error:#}")),
    }
}

fn check_backup(backup: &Backup, owner: Owner, is_first: bool) -> anyhow::Result<()> {
    if let Location::Directory(dir) = &backup.location {
        let remedy = if is_first { "create it for the services' user" } else { MOUNT_EVERYWHERE };
        ensure!(dir.is_dir(), "cannot open the directory {}; {remedy}", dir.display());
    }
    let bucket = Store::open_with(&backup.location, &backup.s3)?;
    let has_backups = match owner {
        Owner::Nobody => catalog::check_owner(&bucket, None)?,
        Owner::Cluster(id) => catalog::check_owner(&bucket, Some(id))?,
        Owner::Anybody => bucket.get(OWNER)?.is_some(),
    };
    if !is_first && !has_backups {
        let remedy = match backup.location {
            Location::Directory(_) => MOUNT_EVERYWHERE,
            _ => {
                "the endpoint must lead to the same store from every host; another store needs another prefix"
            }
        };
        ensure!(
            bucket.get(MARKER)?.is_some_and(|found| found == backup.marker.as_bytes()),
            "{} lacks what this installation has written there; {remedy}",
            backup.describe()
        );
    }
    let name = Key::generate().id().to_string();
    let key = format!("{CHECKS}/{name}");
    bucket.put(&key, name.clone().into())?;
    let found = bucket.get(&key).and_then(|object| Ok((object, bucket.list(CHECKS)?)));
    bucket.delete(&key)?;
    let (object, names) = found?;
    ensure!(
        object.is_some_and(|object| object == name.as_bytes()) && names.contains(&name),
        "{} does not return and list an object that was just written",
        backup.describe()
    );
    // A rule that was added later must not keep a host from joining, or credentials from being renewed.
    if is_first {
        Hazards::check(&bucket)?;
        bucket.put(MARKER, backup.marker.clone().into())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_directory_names_the_uid_that_owns_it() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        if system::privileges::is_root() {
            std::os::unix::fs::chown(dir.path(), Some(999), None)?;
        }
        let owner = dir.path().metadata()?.uid();
        let denied = anyhow::Error::from(std::io::Error::from(rustix::io::Errno::ACCESS));
        let advice = uid_advice(dir.path(), owner + 1, &denied).unwrap_or_default();
        assert!(advice.contains(&format!("`usermod -u {owner} sixfold`")), "{advice}");
        assert_eq!(uid_advice(dir.path(), owner, &denied), None);
        assert_eq!(uid_advice(dir.path(), owner + 1, &anyhow::anyhow!("the disk is full")), None);
        Ok(())
    }
}
