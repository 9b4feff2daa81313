//! A model of a database server: what a client meets there, and when a commit succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::claims::ClaimedSessions;
use registry::Parameters;
use registry::claims::Claim;
use runtime::simulation::{self, Process};
use types::VolumeId;

use crate::storage::Data;
use crate::trace::require;
use crate::world::{MAIN, STORAGE_HOST, World};

/// The parameter that a blue/green switchover gives old blue.
const READ_ONLY: &str = "default_transaction_read_only";

#[expect(clippy::struct_excessive_bools, reason = "independent properties")]
pub struct Server {
    /// It has no threads. It is killed and paused like any other.
    pub process: Process,
    pub daemon: Process,
    pub volume: VolumeId,
    /// The epoch that it writes in, unless it is a standby.
    pub epoch: Option<u64>,
    /// Since when it has taken clients, unless it is starting or stopping.
    pub serving_since: Option<Duration>,
    pub parameters: Parameters,
    pub forwards_writes: bool,
    /// It takes no new client, though it serves its sessions and answers health checks.
    pub is_deaf: bool,
    /// Its shutdown never ends.
    pub ignores_stop: bool,
    pub refuses_commits: bool,
    /// Its daemon has said that the volume is a green cluster's. A real server holds commits then, and this one fails them.
    pub awaits_name: bool,
    /// The attempt at a switchover that its commits wait for.
    pub frozen_for: Option<u64>,
    pub claims: Arc<ClaimedSessions>,
    /// For each claim, the generations that have changed its data, in order.
    pub runners: BTreeMap<String, Vec<u64>>,
}

impl Server {
    pub fn is_serving(&self) -> bool {
        self.process.is_alive() && self.serving_since.is_some()
    }

    pub fn takes_new_clients(&self) -> bool {
        self.is_serving() && self.process.is_running() && !self.is_deaf
    }

    /// Notes that a runner changes the database. One whose successor has done that must not.
    pub fn note_runner(&mut self, claim: &Claim) {
        let generations = self.runners.entry(claim.key.clone()).or_default();
        if generations.last() != Some(&claim.generation) {
            require(!generations.contains(&claim.generation), "lost-claim-changes-nothing", || {
                format!("SQL was run under {claim} after its successor's")
            });
            generations.push(claim.generation);
        }
    }
}

/// Why a statement has not succeeded.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The session has ended.
    Disconnected,
    /// It is still waiting, and can be tried again.
    Waiting,
    Refused,
}

impl World {
    /// The server that is this process, unless it has ended.
    pub fn server(&mut self, process: Process) -> Result<&mut Server, Failure> {
        let found = self.servers.values_mut().find(|server| server.process == process);
        found.filter(|server| server.process.is_alive()).ok_or(Failure::Disconnected)
    }

    /// The database of a server that can make a change durable now.
    pub fn writable(&mut self, process: Process) -> Result<&mut Data, Failure> {
        let server = self.server(process)?;
        server.serving_since.ok_or(Failure::Disconnected)?;
        let (volume, epoch, daemon) =
            (server.volume, server.epoch.ok_or(Failure::Refused)?, server.daemon);
        let can_ship = server.frozen_for.is_none()
            && process.is_running()
            && daemon.is_running()
            && self.reaches(&daemon.host(), STORAGE_HOST);
        let stored =
            self.volumes.get_mut(&volume).filter(|stored| can_ship && stored.sealed == epoch);
        stored.map(|stored| &mut stored.data).ok_or(Failure::Waiting)
    }

    /// Inserts a row for a client of [`MAIN`]. With `overrides_default`, it begins with `BEGIN READ WRITE`, as some drivers do.
    pub fn commit(&mut self, process: Process, overrides_default: bool) -> Result<(), Failure> {
        let number = self.commits;
        let server = self.server(process)?;
        let (volume, refuses, has_parameter) =
            (server.volume, server.refuses_commits, server.parameters.contains_key(READ_ONLY));
        let awaits_name = server.awaits_name;
        let data = self.writable(process)?;
        if refuses || awaits_name || data.is_read_only || has_parameter && !overrides_default {
            return Err(Failure::Refused);
        }
        data.sequence += 1;
        let is_new = data.rows.last().is_none_or(|(key, _)| *key < data.sequence);
        require(is_new, "sequences-never-go-back", || {
            format!("key {} was given out again in volume {volume}", data.sequence)
        });
        data.rows.push((data.sequence, number));
        self.commits += 1;
        let has_all = self.volumes[&volume].data.rows.len() as u64 == self.commits;
        require(has_all || !self.has_two_regions || self.may_diverge, "one-region-writes", || {
            format!("volume {volume} has acknowledged a commit, and lacks earlier ones")
        });
        let has_name = self.name_of(volume).is_some_and(|(name, _)| name == MAIN);
        require(has_name || self.reopened.contains(&volume), "commits-stay-under-the-name", || {
            format!("volume {volume}, which has lost the name, has acknowledged a commit")
        });
        Ok(())
    }

    /// Since when a session on this server should have been elsewhere, because its volume has lost the name [`MAIN`].
    pub fn replaced_for(&mut self, process: Process) -> Option<Duration> {
        let volume = self.server(process).ok()?.volume;
        let (_, since) = self.name_of(volume).filter(|(name, _)| name != MAIN)?;
        Some(simulation::time() - *since)
    }
}
