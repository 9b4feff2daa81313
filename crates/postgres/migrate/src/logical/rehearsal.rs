//! A stock server in a workspace, on which the checks restore the source's schema before anything is changed.

use std::fs::{self, File};
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use compute::server::conf::format_line;
use compute::server::files::write_file;
use rustix::process::{Pid, Signal, kill_process};

use super::session::{SUPERUSER, Target};
use crate::excerpt;
use crate::programs::Programs;

const READY_WITHIN: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(20);
const LINES_SHOWN: usize = 5;
/// No client but ours, and no extension's jobs.
const SETTINGS: &str = "listen_addresses = ''\nfsync = off\nautovacuum = off\nmax_worker_processes = 0\n\
    shared_buffers = 32MB\nwal_level = minimal\nmax_wal_senders = 0\n";

/// It is stopped when dropped.
pub(super) struct Rehearsal(Child);

impl Rehearsal {
    pub fn start<'a>(
        programs: &Programs<'a>,
        settings: &[(String, String)],
    ) -> anyhow::Result<(Rehearsal, Target<'a>)> {
        let dir = programs.workspace;
        let (pgdata, log) = (dir.join("pgdata"), dir.join("postgres.log"));
        programs.initdb(&pgdata, &[format!("--username={SUPERUSER}")])?;
        let mut text: String =
            settings.iter().map(|(name, value)| format_line(name, value)).collect();
        text += SETTINGS;
        text += &format_line("unix_socket_directories", &format!("\"{}\"", dir.display()));
        write_file(&pgdata.join("postgresql.auto.conf"), text.as_bytes())?;
        // volatile: a log
        let output = File::create(&log)?;
        let mut command = programs.command("postgres");
        command.arg("-D").arg(&pgdata).stdout(output.try_clone()?).stderr(output);
        let (mut server, begun) =
            (Rehearsal(command.spawn().context("cannot run postgres")?), Instant::now());
        loop {
            if let Ok(target) = Target::find(programs.context, dir)
                && target.connect_any().is_ok()
            {
                return Ok((server, target));
            }
            if server.0.try_wait()?.is_some() || begun.elapsed() > READY_WITHIN {
                let said =
                    excerpt::last_lines(&fs::read_to_string(&log).unwrap_or_default(), LINES_SHOWN);
                bail!(
                    "PostgreSQL {} does not start with the source's settings:\n{said}",
                    programs.version
                );
            }
            programs.context.check_interrupt()?;
            std::thread::sleep(POLL_EVERY);
        }
    }
}

impl Drop for Rehearsal {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None))
            && kill_process(Pid::from_child(&self.0), Signal::QUIT).is_ok()
        {
            self.0.wait().ok();
        }
    }
}
