//! One instance, step by step from what it is to what it should be. A step looks at the host anew, so a restarted
//! agent continues wherever its predecessor was killed (rule H1).

use std::time::{Duration, Instant};

use registry::start_failures::{Cause, StartFailure};
use registry::{InstanceAction, InstanceReport, ParametersFailure, ParametersReport};

use crate::declarations::Enforcer;
use crate::{Files, Instance, Machine, NotInForce, Started};

/// How often a running daemon is looked at.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// A client that connected just before the pause has this long to be noticed.
const PAUSE_GRACE: Duration = Duration::from_millis(500);
/// The wait after the first failure; it doubles.
const RETRY_AFTER: Duration = Duration::from_millis(100);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
/// So many failures in a row are reported as a problem.
const FAILURES_REPORTED: u32 = 3;
/// A daemon that has run for so long did not fail to start.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);
/// How often parameters that are not in force are tried again: the cause may have been removed in the database.
const RELOAD_EVERY: Duration = Duration::from_secs(30);
/// Among the loaded parameters, a name that none can have: some of them are not in force.
const INCOMPLETE: &str = "";

/// Failures in a row of one kind of attempt.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last: String,
    retry_at: Option<Instant>,
    /// What was found in the way of a start, and at which count.
    diagnosis: Option<(StartFailure, u32)>,
}

impl Failures {
    fn add(&mut self, process: &str, error: String, now: Instant) {
        if error != self.last {
            tracing::warn!(instance = process, error, "failed; retrying");
        }
        let wait = RETRY_AFTER.saturating_mul(1 << self.count.min(16)).min(RETRY_AFTER_MAX);
        *self = Failures {
            count: self.count.saturating_add(1),
            last: error,
            retry_at: Some(now + wait),
            diagnosis: self.diagnosis.take(),
        };
    }

    fn is_due(&self, now: Instant) -> bool {
        self.retry_at.is_none_or(|at| at <= now)
    }

    fn problem(&self) -> Option<String> {
        (self.count >= FAILURES_REPORTED).then(|| self.last.clone())
    }
}

fn start_failure(instance: &Instance, cause: Cause, detail: String) -> StartFailure {
    let record = &instance.record;
    StartFailure {
        id: record.id,
        address: record.listener.address,
        slot: record.slot,
        cause,
        detail,
    }
}

/// Supervises the instance with one daemon name.
pub struct Supervisor<'a> {
    machine: &'a dyn Machine,
    files: &'a Files,
    process: String,
    started: Option<Started>,
    /// What the last step was given.
    wanted: Option<Instance>,
    /// Since when the daemon has been expected to run.
    running_since: Option<Instant>,
    pausing_since: Option<Instant>,
    /// No process is left, and none has been started since.
    is_stopped: bool,
    /// Of the daemon, and of starting and stopping it.
    failures: Failures,
    /// Set while the daemon is left down on request (rule H4).
    held: Option<StartFailure>,
    /// Of SQL.
    refusals: Failures,
    /// Why some of the wanted parameters are not in force, and when that was found.
    not_in_force: Option<(NotInForce, Instant)>,
    declaration: Enforcer,
    report: InstanceReport,
}

impl<'a> Supervisor<'a> {
    /// Continues with what the files say about this daemon.
    #[must_use]
    pub fn new(machine: &'a dyn Machine, files: &'a Files, process: &str) -> Supervisor<'a> {
        Supervisor {
            machine,
            files,
            process: process.to_owned(),
            started: files.started(process),
            wanted: None,
            running_since: None,
            pausing_since: None,
            is_stopped: false,
            failures: Failures::default(),
            held: None,
            refusals: Failures::default(),
            not_in_force: None,
            declaration: Enforcer::default(),
            report: InstanceReport::default(),
        }
    }

    /// What to tell the control plane.
    #[must_use]
    pub fn report(&self) -> &InstanceReport {
        &self.report
    }

    /// What to tell it about an instance that keeps failing, or is left down.
    #[doc(hidden)]
    #[must_use]
    pub fn failure(&self) -> Option<&StartFailure> {
        self.held.as_ref().or(self.failures.diagnosis.as_ref().map(|(failure, _)| failure))
    }

    /// What to tell it about the instance's parameters, once it has been started.
    #[must_use]
    pub fn parameters(&self) -> Option<ParametersReport> {
        let (started, instance) = (self.started.as_ref()?, self.wanted.as_ref()?);
        let (loaded, wanted) = (&started.loaded, &instance.parameters);
        let refused = self
            .not_in_force
            .as_ref()
            .map(|(error, _)| (ParametersFailure::Refused(error.names()), error.to_string()));
        let unanswered = || {
            let message =
                format!("{}: {}", ParametersReport::NONE_APPLIED, self.refusals.problem()?);
            Some((ParametersFailure::NoneApplied, message))
        };
        let mut report = match refused.or_else(unanswered) {
            _ if *loaded == instance.live_parameters(&started.instance, loaded) => {
                ParametersReport::new(wanted, None)
            }
            Some((failure, message)) => {
                let mut report = ParametersReport::new(wanted, Some(message));
                report.failure = Some(failure);
                report
            }
            None => ParametersReport::new(loaded, None),
        };
        report.declaration.clone_from(&self.declaration.outcome);
        report.running_class = Some(started.instance.class()).filter(|it| *it != instance.class());
        Some(report)
    }

    /// Takes one step towards the assignment; without one, the instance is removed. Returns when to take the next,
    /// or `None` if nothing is to do until the assignment changes.
    pub fn step(
        &mut self,
        assignment: Option<(&Instance, InstanceAction)>,
        now: Instant,
    ) -> Option<Duration> {
        let outcome = match assignment {
            Some((instance, action)) => self.follow(instance, action, now),
            None => self.remove().map(|()| None),
        };
        let next = outcome.unwrap_or_else(|error| {
            self.failures.add(&self.process, format!("{error:#}"), now);
            self.failures.retry_at.map(|at| at - now)
        });
        if let Some((instance, _)) = assignment {
            self.observe(instance);
        }
        next
    }

    /// Looks for the cause once after each failure that is reported (rule H280).
    fn diagnose(&mut self, instance: &Instance) {
        let Failures { count, diagnosis, .. } = &mut self.failures;
        let is_known = diagnosis.as_ref().is_some_and(|(_, found_at)| found_at == count);
        if *count < FAILURES_REPORTED || is_known {
            return;
        }
        let (cause, detail) =
            self.machine.obstacle(instance).unwrap_or((Cause::Other, String::new()));
        *diagnosis = Some((start_failure(instance, cause, detail), *count));
    }

    fn observe(&mut self, instance: &Instance) {
        let pid = self.machine.find(instance);
        let is_held = pid.is_none() && self.machine.is_held(instance);
        self.held = is_held.then(|| {
            let name = &instance.record.name;
            let detail = format!("it is not running; start it with `sixfold dev start {name}`");
            start_failure(instance, Cause::Held, detail)
        });
        if is_held {
            self.failures = Failures::default();
        } else if pid.is_none() {
            self.diagnose(instance);
        }
        let with_cause =
            |problem: String| match self.failure().filter(|it| it.cause != Cause::Other) {
                Some(failure) => format!("{}: {problem}", failure.detail),
                None => problem,
            };
        let problem = self.failures.problem().map(with_cause);
        let running = self.started.as_ref().filter(|_| pid.is_some());
        self.report = InstanceReport {
            id: instance.record.id,
            pid,
            reboots: self.started.as_ref().map_or(0, |started| started.instance.record.reboots),
            pending_reboot: running.is_some_and(|started| {
                let (before, after) = (&started.instance.record, &instance.record);
                started.pending_reboot
                    || before.tier != after.tier
                    || started.instance.size() != instance.size()
                    || instance.live_parameters(&started.instance, &started.loaded)
                        != instance.parameters
            }),
            forwards_writes: running.is_some_and(|started| started.instance.forwards_writes),
            has_clients: instance.auto_pause && pid.is_some() && self.machine.has_clients(instance),
            problem: problem.or_else(|| Some(self.held.as_ref()?.detail.clone())),
            master_problem: self.refusals.problem(),
            master_applied: self.report.master_applied,
            removed: self.report.removed,
        };
    }

    fn follow(
        &mut self,
        instance: &Instance,
        action: InstanceAction,
        now: Instant,
    ) -> anyhow::Result<Option<Duration>> {
        self.take(instance)?;
        let pid = self.machine.find(instance);
        self.note(instance, pid, now)?;
        let pausing_since = self.pausing_since.take().unwrap_or(now);
        match action {
            InstanceAction::Remove => {
                self.remove()?;
                self.report.removed = true;
                return Ok(None);
            }
            InstanceAction::Pause
                if pid.is_some()
                    && (now < pausing_since + PAUSE_GRACE
                        || self.machine.has_clients(instance)) =>
            {
                self.pausing_since = Some(pausing_since);
            }
            InstanceAction::Pause | InstanceAction::Stop => {
                self.stop(instance, pid)?;
                self.failures = Failures::default();
                return Ok(None);
            }
            InstanceAction::Wait => {}
            InstanceAction::Run | InstanceAction::SetUp => {
                let is_running = self.run(instance, pid, now)?;
                if is_running && self.refusals.is_due(now) {
                    match self.configure(instance, action, now) {
                        Ok(()) => self.refusals = Failures::default(),
                        Err(error) => self.refusals.add(&self.process, format!("{error:#}"), now),
                    }
                }
                // The declaration may name the master user and its database.
                if is_running && action == InstanceAction::Run {
                    self.declaration.step(self.machine, instance, pid, now);
                }
            }
        }
        Ok(Some(WATCH_EVERY))
    }

    /// Notes a changed assignment, and removes an earlier instance that had this daemon name.
    fn take(&mut self, instance: &Instance) -> anyhow::Result<()> {
        let is_other = |other: &Instance| other.record.id != instance.record.id;
        if self.started.as_ref().is_some_and(|started| is_other(&started.instance)) {
            self.remove()?;
        }
        if self.wanted.as_ref().is_some_and(is_other) {
            self.report = InstanceReport::default();
        }
        if self.wanted.as_ref() != Some(instance) {
            // The change may be the remedy.
            (self.failures, self.refusals, self.not_in_force) = Default::default();
            self.wanted = Some(instance.clone());
        }
        Ok(())
    }

    /// Notes a daemon that has appeared or gone by itself.
    fn note(&mut self, instance: &Instance, pid: Option<u32>, now: Instant) -> anyhow::Result<()> {
        if self.started.is_none() && pid.is_some() {
            self.save_start(instance.clone())?;
        }
        if pid.is_none() {
            if self.running_since.take().is_some() && !self.machine.is_held(instance) {
                self.failures.add(&self.process, self.machine.last_error(instance), now);
            }
            return Ok(());
        }
        self.is_stopped = false;
        if now >= *self.running_since.get_or_insert(now) + HEALTHY_AFTER {
            self.failures = Failures::default();
        }
        self.update(|started| started.stopped = started.stopped.filter(|old| Some(*old) == pid))
    }

    /// Restarts or starts the daemon if that is due. Returns whether it was running as it should.
    fn run(&mut self, instance: &Instance, pid: Option<u32>, now: Instant) -> anyhow::Result<bool> {
        let is_due = self.started.as_ref().is_some_and(|started| {
            let (before, after) = (&started.instance.record, &instance.record);
            started.stopped.is_some()
                || before.reboots != after.reboots
                || before.listener != after.listener
                || started.instance.cluster != instance.cluster
        });
        if !is_due && (pid.is_some() || self.machine.is_held(instance)) {
            return Ok(pid.is_some());
        }
        if is_due {
            self.stop(instance, pid)?;
        }
        if self.failures.is_due(now) {
            tracing::info!(instance = self.process, cluster = instance.cluster, "starting");
            if let Some(old) =
                self.started.as_ref().filter(|old| old.instance.cluster != instance.cluster)
            {
                self.machine.forget_identity(&old.instance)?;
            }
            self.save_start(instance.clone())?;
            self.is_stopped = false;
            self.machine.start(instance)?;
            self.running_since = Some(now);
            self.update(|started| started.stopped = None)?;
        }
        Ok(false)
    }

    fn configure(
        &mut self,
        instance: &Instance,
        action: InstanceAction,
        now: Instant,
    ) -> anyhow::Result<()> {
        if action == InstanceAction::SetUp && self.report.master_applied < instance.master_version {
            self.machine.set_up(instance)?;
            self.report.master_applied = instance.master_version;
            tracing::info!(cluster = instance.cluster, "master user set up");
        }
        if self.not_in_force.as_ref().is_some_and(|(_, found)| now < *found + RELOAD_EVERY) {
            return Ok(());
        }
        let Some(started) = &self.started else { return Ok(()) };
        let parameters = instance.live_parameters(&started.instance, &started.loaded);
        if started.loaded == parameters {
            return Ok(());
        }
        let instance = &Instance { parameters, ..instance.clone() };
        let wanted = &instance.parameters;
        let initial = &started.instance.parameters;
        let changed = wanted.iter().filter(|(name, value)| initial.get(*name) != Some(value));
        let outcome = self.machine.reload(instance, changed.map(|it| it.0.clone()).collect());
        // The command line still has a parameter that was removed.
        let is_whole = initial.keys().all(|name| wanted.contains_key(name));
        let (mut loaded, mut not_in_force) = (wanted.clone(), None);
        let is_applied = outcome.or_else(|error| {
            let refusal = error.downcast::<NotInForce>()?;
            loaded.insert(INCOMPLETE.to_owned(), String::new());
            let is_applied = !refusal.needs_reboot;
            not_in_force = Some((refusal, now));
            anyhow::Ok(is_applied)
        })?;
        self.not_in_force = not_in_force;
        self.update(|started| {
            (started.loaded, started.pending_reboot) = (loaded, !(is_applied && is_whole));
        })
    }

    fn stop(&mut self, instance: &Instance, pid: Option<u32>) -> anyhow::Result<()> {
        if !self.is_stopped {
            if pid.is_some() {
                tracing::info!(instance = self.process, cluster = instance.cluster, "stopping");
            }
            self.update(|started| started.stopped = Some(pid.unwrap_or(0)))?;
            self.running_since = None;
            self.machine.stop(instance)?;
            self.is_stopped = true;
        }
        Ok(())
    }

    fn remove(&mut self) -> anyhow::Result<()> {
        let Some(Started { instance, .. }) = &self.started else { return Ok(()) };
        self.running_since = None;
        self.machine.stop(instance)?;
        self.machine.remove(instance)?;
        tracing::info!(instance = self.process, cluster = instance.cluster, "removed");
        self.files.forget(&self.process)?;
        self.started = None;
        Ok(())
    }

    fn save_start(&mut self, instance: Instance) -> anyhow::Result<()> {
        let stopped = self.started.as_ref().and_then(|started| started.stopped);
        let loaded = instance.parameters.clone();
        self.save(Started { instance, loaded, pending_reboot: false, stopped })
    }

    fn update(&mut self, change: impl FnOnce(&mut Started)) -> anyhow::Result<()> {
        let Some(mut started) = self.started.clone() else { return Ok(()) };
        change(&mut started);
        self.save(started)
    }

    fn save(&mut self, started: Started) -> anyhow::Result<()> {
        if self.started.as_ref() != Some(&started) {
            self.files.save_started(&started)?;
            self.started = Some(started);
        }
        Ok(())
    }
}
