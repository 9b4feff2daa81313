//! Where everything of a development cluster lies.
//! ```text
//! DIR/dev.json          addresses and options           DIR/run/dev.lock   held by `dev up`
//! DIR/control           the control plane's store       DIR/run/dev.sock   `dev start` asks here
//! DIR/nodes/NAME        a storage node's disk           DIR/run/NAME.pid   number and start time
//! DIR/agent             the agent's state               DIR/run/NAME.held  the agent leaves it down
//! DIR/instances/NAME    an instance's cache             DIR/log/NAME.log
//! DIR/log/writer.log, replica-N.log   links to local-N.log, under the names of the daemons
//! DIR/instances/pg_hba.conf   who may log in to any of them; a pg_ident.conf beside it is used too
//! DIR/backup            backups, unless --backup says otherwise      DIR/tls   the CA and identities
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use registry::local_names;

use super::names::{AGENT, CONTROL};

/// The directory of a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Layout {
    /// Its absolute path.
    pub dir: PathBuf,
}

impl Layout {
    /// The layout of this directory, which need not exist.
    pub fn new(dir: &Path) -> anyhow::Result<Layout> {
        let absolute = std::path::absolute(dir).context("cannot find the current directory")?;
        Ok(Layout { dir: absolute.canonicalize().unwrap_or(absolute) })
    }

    /// The directory as it can be pasted into a shell.
    pub fn shell_word(&self) -> String {
        let dir = self.dir.to_string_lossy();
        match dir.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
            true => dir.into_owned(),
            false => format!("'{}'", dir.replace('\'', r"'\''")),
        }
    }

    /// `dev.json`, which exists once this is a cluster's directory.
    pub fn saved_file(&self) -> PathBuf {
        self.dir.join("dev.json")
    }

    pub(crate) fn run(&self) -> PathBuf {
        self.dir.join("run")
    }

    pub(crate) fn logs(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// A process's log. If the file of its name is a link, this is where the link leads.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        let file = self.logs().join(format!("{name}.log"));
        fs::read_link(&file).map_or(file, |target| self.logs().join(target))
    }

    /// Names the log of one of `main`'s daemons after its instance, and leaves a link under the daemon's name.
    pub(crate) fn link_log(&self, daemon: &str) -> io::Result<()> {
        let link = self.logs().join(format!("{daemon}.log"));
        let Some(name) = local_names::of_daemon(daemon).filter(|_| !link.is_symlink()) else {
            return Ok(());
        };
        let name = format!("{name}.log");
        // An earlier release has written there. Anything else, such as a pipe, is the user's.
        if link.is_file() {
            // volatile: a log
            let mut log =
                File::options().create(true).append(true).open(self.logs().join(&name))?;
            io::copy(&mut File::open(&link)?, &mut log)?;
            fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(name, link)
    }

    pub(crate) fn pid_file(&self, name: &str) -> PathBuf {
        self.run().join(format!("{name}.pid"))
    }

    /// The directory of its CA and identities.
    pub fn tls(&self) -> PathBuf {
        let dir = self.dir.join("tls");
        // A later region has a link to the first one's.
        dir.canonicalize().unwrap_or(dir)
    }

    /// The control plane's store.
    pub fn control(&self) -> PathBuf {
        self.dir.join(CONTROL)
    }

    pub(crate) fn agent(&self) -> PathBuf {
        self.dir.join(AGENT)
    }

    pub(crate) fn audit_log(&self) -> PathBuf {
        self.dir.join("audit.log")
    }

    pub(crate) fn node(&self, name: &str) -> PathBuf {
        self.dir.join("nodes").join(name)
    }
}
