//! Imports a running MariaDB or MySQL: a copy into an instance on a scratch volume, which then replicates from it.
//!
//! Reading order: `dialect`, `tables`, `remote`, `local`, `gate`, `settings`, `defaults`, `checks`, `json`, `rows`,
//! `definitions`, `dump`, `dictionary`, `replication`, `compare`, here.

mod checks;
mod compare;
mod defaults;
mod definitions;
mod dialect;
mod dictionary;
mod dump;
mod gate;
mod json;
mod local;
mod remote;
mod replication;
mod rows;
mod settings;
mod tables;

use std::cell::{OnceCell, RefCell};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use compare::{Comparer, Report, Turn};
use engine::migration::{Compared, ImportSource, Inspection};
use local::connect_to_copy;
use mysql::programs::{Programs, of_series};
use registry::{EngineVersion, Parameters};
use remote::{Address, Remote, check_idle};
use replication::{Lasting, Status};
use tables::Session as _;

/// A source that commits nothing for so long counts as idle.
const IDLE_FOR: Duration = Duration::from_millis(500);
/// Between two rounds of the comparison: while tables are due, and otherwise.
const REST: Duration = Duration::from_millis(200);
const LONG_REST: Duration = Duration::from_secs(2);
/// Tables that may have come to differ are compared again after this long, or by the cutover.
const REVISIT_AFTER: Duration = Duration::from_secs(10);

pub(crate) struct Source {
    address: Address,
    /// Those whose clients reach it, once its server is known.
    programs: OnceCell<Programs>,
    following: RefCell<Following>,
    cutover: RefCell<Option<Cutover>>,
}

/// What a command that compares keeps between rounds.
#[derive(Default)]
struct Following {
    remote: Option<Remote>,
    next_round: Option<Instant>,
    last_work: Option<Instant>,
    /// What there is to say instead of how far replication is.
    state: Option<String>,
    repaired: Vec<String>,
    is_caught_up: bool,
}

/// A cutover keeps the turn until its command ends.
struct Cutover {
    turn: Turn,
    dir: PathBuf,
    /// The source's position, and when it was first seen there.
    position: String,
    begun: Instant,
}

impl Source {
    pub fn new(url: &str) -> Result<Source> {
        let (programs, following, cutover) = Default::default();
        Ok(Source { address: Address::parse(url)?, programs, following, cutover })
    }

    fn programs(&self) -> Result<Programs> {
        if let Some(known) = self.programs.get() {
            return Ok(known.clone());
        }
        let Some(release) = self.address.release() else {
            // Any client can say why the source cannot be reached.
            let [first, second] = dialect::ALL.map(|dialect| dialect.clients.programs);
            return first().or_else(|error| second().ok().ok_or(error));
        };
        let programs = (dialect::of_source(&release)?.clients.programs)();
        let programs = programs.with_context(|| format!("the source runs {release}"))?;
        Ok(self.programs.get_or_init(|| programs).clone())
    }

    fn connect(&self) -> Result<Remote> {
        Remote::connect(&self.address, &self.programs()?)
    }

    fn comparer<'a>(
        &'a self,
        (dir, programs): (&'a Path, &'a Programs),
        source: &'a mut Remote,
        turn: &'a mut Turn,
        report: Report<'a>,
    ) -> Comparer<'a> {
        Comparer { address: &self.address, programs, dir, source, turn, report }
    }

    /// Returns whether more is due.
    fn round(&self, dir: &Path, following: &mut Following, report: Report<'_>) -> Result<bool> {
        let Some(mut turn) = Turn::take(dir)? else { return Ok(false) };
        let mut remote = following.remote.take().map_or_else(|| self.connect(), Ok)?;
        let revisits = following.last_work.is_none_or(|at| at.elapsed() > REVISIT_AFTER);
        self.comparer((dir, &connect_to_copy(dir)?.programs()?), &mut remote, &mut turn, report)
            .follow(revisits)?;
        (following.remote, following.state) = (Some(remote), turn.progress());
        following.repaired = turn.repaired();
        if revisits || turn.has_work() {
            following.last_work = Some(Instant::now());
        }
        Ok(turn.has_work() || following.state.is_some())
    }

    /// The cutover that this command has begun, or a new one. Fails if the source is being written to.
    fn take_cutover(
        &self,
        dir: &Path,
        remote: &mut Remote,
        wait: &dyn Fn() -> Result<()>,
    ) -> Result<Cutover> {
        if let Some(cutover) = self.cutover.take() {
            return Ok(cutover);
        }
        let (position, begun) = (remote.position()?, Instant::now());
        loop {
            check_idle(remote, &position)?;
            match Turn::take(dir)? {
                Some(turn) => return Ok(Cutover { turn, dir: dir.to_owned(), position, begun }),
                None => wait()?,
            }
        }
    }
}

impl ImportSource for Source {
    fn inspect(&self, replaced: Option<&EngineVersion>) -> Result<Inspection> {
        self.inspect_for(replaced, None)
    }

    fn inspect_for(
        &self,
        replaced: Option<&EngineVersion>,
        parameters: Option<&Parameters>,
    ) -> Result<Inspection> {
        let found = checks::inspect((&self.address, &mut self.connect()?), replaced, parameters)?;
        self.address.check_plain_session(&self.programs()?).map(|()| found)
    }

    fn configure(&self, command: &mut Command) -> Result<()> {
        command.arg("--set=max_allowed_packet=1G");
        command.env("SIXFOLD_MYSQL_PASSWORD", mysql::random_password()?);
        command.env_remove("SIXFOLD_MYSQL_DATABASE").env_remove("MYSQL_PWD");
        let mut remote = self.connect()?;
        command.arg(format!(
            "--set=lower_case_table_names={}",
            remote.value("@@lower_case_table_names > 0")?
        ));
        command.args(settings::for_copy(&mut remote)?);
        Ok(())
    }

    fn is_running(&self, dir: &Path) -> bool {
        connect_to_copy(dir).is_ok()
    }

    fn is_copied(&self, dir: &Path) -> Result<bool> {
        let status = Status::read(dir)?;
        let (host, port) = (status.get("Master_Host"), status.get("Master_Port"));
        if host.is_empty() {
            return Ok(false);
        }
        ensure!(
            host == self.address.tcp_host() && port == self.address.port.to_string(),
            "the unfinished import is from {host}, port {port}; give that, or delete it with --cancel"
        );
        Ok(true)
    }

    fn copy(
        &self,
        dir: &Path,
        version: &EngineVersion,
        report: &dyn Fn(u64) -> Result<()>,
    ) -> Result<()> {
        let follow = dump::copy(&self.address, &of_series(&version.version)?, dir, report)?;
        connect_to_copy(dir)?.query(&follow).map(drop).context("cannot start replication")
    }

    fn progress(&self, dir: &Path) -> Result<String> {
        let mut status = Status::of(dir)?;
        let mut following = self.following.borrow_mut();
        let compares = following.next_round.is_some();
        if !compares {
            if let Some(_turn) = Turn::take(dir)? {
                replication::pass_harmless_stop(&self.address, dir)?;
            }
            status = Status::of(dir)?.without_difference()?;
        }
        let lag = status.get("Seconds_Behind_Master").parse::<u64>().ok();
        following.is_caught_up =
            status.get("Slave_IO_Running") == "Yes" && lag == Some(0) && following.state.is_none();
        Ok(match (status.get("Slave_IO_Running"), status.get("Last_IO_Error"), &following.state) {
            ("Yes", _, Some(state)) if lag < Some(10) => state.clone(),
            ("Yes", ..) if lag == Some(0) && compares => match &following.repaired[..] {
                [] => "caught up and compared; finish with --cutover".to_owned(),
                names => format!(
                    "caught up and compared, after repairing {}; finish with --cutover",
                    tables::listed(names)
                ),
            },
            ("Yes", ..) if lag == Some(0) => "caught up; finish with --cutover".to_owned(),
            ("Yes", ..) => lag.map_or("paused while a table is compared".to_owned(), |seconds| {
                format!("{seconds} s behind")
            }),
            (_, "", _) => "connecting".to_owned(),
            (_, error, _) => format!("not connected: {error}"),
        })
    }

    fn is_caught_up(&self) -> bool {
        self.following.borrow().is_caught_up
    }

    fn compare(&self, dir: &Path, report: &dyn Fn(&str) -> Result<()>) -> Result<()> {
        let following = &mut *self.following.borrow_mut();
        if following.next_round.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        if following.next_round.is_none() {
            following.state = Some("waiting to compare the copy with it".to_owned());
        }
        let rest = match self.round(dir, following, report) {
            Err(error) if error.is::<Lasting>() => return Err(error),
            Err(error) => {
                following.state = Some(format!("cannot compare yet: {error:#}"));
                if error.is::<gate::Busy>() { gate::RETRY_AFTER } else { LONG_REST }
            }
            Ok(true) => REST,
            Ok(false) => LONG_REST,
        };
        following.next_round = Some(Instant::now() + rest);
        Ok(())
    }

    fn compare_finally(
        &self,
        dir: &Path,
        is_full: bool,
        report: &dyn Fn(&str) -> Result<()>,
    ) -> Result<Option<Compared>> {
        let mut remote = self.connect()?;
        let mut cutover =
            self.take_cutover(dir, &mut remote, &|| report("waiting for the running comparison"))?;
        let compared = self
            .comparer(
                (dir, &connect_to_copy(dir)?.programs()?),
                &mut remote,
                &mut cutover.turn,
                report,
            )
            .finish(is_full)?;
        self.cutover.replace(Some(cutover));
        Ok(Some(compared))
    }

    fn settle(&self, dir: &Path, wait: &dyn Fn() -> Result<()>) -> Result<String> {
        let (mut remote, programs) = (self.connect()?, connect_to_copy(dir)?.programs()?);
        let cutover = self.take_cutover(dir, &mut remote, wait)?;
        let position = cutover.position.clone();
        let dialect = remote.dialect();
        while !(dialect.replication.has_reached)(dir, &position)?
            || cutover.begun.elapsed() < IDLE_FOR
        {
            check_idle(&mut remote, &position)?;
            replication::pass_harmless_stop(&self.address, dir)?;
            Status::of(dir)?.without_difference()?.check_connected(cutover.begun)?;
            wait()?;
        }
        (dialect.loading.before_cutover)(&mut remote, &programs, dir, wait)?;
        check_idle(&mut remote, &position)?;
        cutover.turn.clear(dir).and_then(|()| dump::drop_account(dir))?;
        self.cutover.replace(Some(cutover));
        Ok(position)
    }

    fn check_still_at(&self, position: &str) -> Result<()> {
        let outcome = self.connect().and_then(|mut remote| check_idle(&mut remote, position));
        if let Some(Cutover { turn, dir, .. }) =
            self.cutover.borrow().as_ref().filter(|_| outcome.is_err())
        {
            turn.save(dir).ok(); // everything is then compared again
        }
        outcome
    }
}
