//! A connection to the worker in one database. The worker ends when it is dropped.

use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;

use anyhow::Context as _;
use seam::sql::cleanup::Command;

use crate::functions::scripts::run_and_stay;
use crate::server::worker::Worker;

const FAILED: &str = "the background worker failed; see PostgreSQL's log";

/// See the module's description.
pub(super) struct Session(UnixStream);

impl Session {
    /// Runs `script` in a database, and then `work` with the same worker.
    pub fn with(
        (worker, database): (&Worker, u32),
        script: &str,
        may_go_on: &dyn Fn() -> bool,
        work: impl FnOnce(&mut Session) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        run_and_stay(worker, script, database, may_go_on, |_, stream| work(&mut Session(stream)))
    }

    /// Returns when the worker has run the command.
    pub fn run(&mut self, command: Command) -> anyhow::Result<()> {
        command.send(self.0.as_raw_fd()).map_err(io::Error::from_raw_os_error).context(FAILED)?;
        self.0.read_exact(&mut [0]).context(FAILED)
    }

    /// What the script has left in `sixfold.long_result`.
    pub fn long_result(&mut self) -> anyhow::Result<Vec<u8>> {
        let fd = self.0.as_raw_fd();
        let mut exchange = || -> io::Result<Vec<u8>> {
            Command::SendResult.send(fd).map_err(io::Error::from_raw_os_error)?;
            let mut result = Vec::new();
            loop {
                let length = seam::sql::receive_length(fd).map_err(io::Error::from_raw_os_error)?;
                if length == 0 {
                    return self.0.read_exact(&mut [0]).map(|()| result);
                }
                let mut piece = vec![0; length];
                self.0.read_exact(&mut piece)?;
                result.append(&mut piece);
            }
        };
        exchange().context(FAILED)
    }
}
