//! Acts as the replication source of one server. It gets the groups that are safe to replay, as one endless stream.

use std::collections::BTreeMap;
use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use mywire::server::Connection;
use types::Lsn;

use super::binlog::{self, Group};
use super::clock::Clock;
use super::greeting::greet;
use super::statements::{Replay, judge};
use super::stream::Stream;
use super::tail::{Tail, Unreachable};
use crate::catalog::lock;
use crate::compare::{Changes, Risk, TableName, least_risk};
use crate::dialect::Reader;
use crate::progress::{Place, Progress};
use crate::server::Reconnecting;
use crate::storage::Members;

/// Between two questions to storage: after a few commits, and when there are many or none.
const POLL_SOON: Duration = Duration::from_millis(8);
const POLL_LATER: Duration = Duration::from_millis(25);
const MANY_BYTES: u64 = 8 << 10;
const IDLE_AFTER: Duration = Duration::from_secs(2);
const BUFFERED_BYTES_MAX: u64 = 1 << 20;
/// Up to this lag, transactions are joined, which takes less CPU. Beyond it they stay apart, to run in parallel.
const JOINED_LAG_MAX: Duration = Duration::from_millis(300);
/// A table's definition is known once the server has replayed the DDL that it was given.
const DEFINED_WITHIN: Duration = Duration::from_secs(2);

/// The sockets outlive the feed. The server would otherwise keep calling a port that anybody could take.
pub struct Sockets {
    listener: TcpListener,
    accepted: OnceLock<TcpStream>,
}

impl Sockets {
    /// Returns the port too.
    pub fn listen() -> std::io::Result<(Sockets, u16)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        Ok((Sockets { listener, accepted: OnceLock::new() }, port))
    }
}

pub struct Feed<'a> {
    server: Connection<TcpStream>,
    progress: &'a Mutex<Progress>,
    is_over: &'a dyn Fn() -> bool,
    /// The end of the stream, and of what has left the buffer.
    sent: Stream,
    flushed: u64,
    /// The format description with which each file of the stream begins.
    format: Vec<u8>,
    clock: Clock,
    session: Reconnecting,
    /// What the server has said since the last DDL about its versioned tables, and whether it may lack that DDL.
    risks: BTreeMap<TableName, Option<Risk>>,
    has_new_ddl: bool,
    /// The last group and its end, which the next may be joined to.
    held: Option<(Group, Place)>,
}

impl<'a> Feed<'a> {
    /// Waits for the server. It replicates only over TCP; other local users do not have the password.
    pub fn accept(
        sockets: &Sockets,
        (password, mut session): (&str, Reconnecting),
        reader: &Reader,
        progress: &'a Mutex<Progress>,
        is_over: &'a dyn Fn() -> bool,
    ) -> anyhow::Result<Feed<'a>> {
        while !is_over() {
            let Ok((socket, _)) = sockets.listener.accept() else {
                std::thread::sleep(POLL_SOON);
                continue;
            };
            match greet(socket.try_clone()?, password, reader, &mut session) {
                Ok(server) => {
                    sockets.accepted.get_or_init(|| socket);
                    return Ok(Feed {
                        server,
                        progress,
                        is_over,
                        sent: Stream::default(),
                        flushed: 0,
                        format: Vec::new(),
                        clock: Clock::default(),
                        session: session.within(DEFINED_WITHIN),
                        risks: BTreeMap::new(),
                        has_new_ddl: false,
                        held: None,
                    });
                }
                Err(error) => tracing::warn!(%error, "refused a reader of the binary log"),
            }
        }
        bail!("stopped")
    }

    /// Runs until `is_over`. The error says why the server cannot follow any further.
    pub fn run(
        mut self,
        mut tail: Tail,
        members: &Members,
        changes_ddl: bool,
    ) -> anyhow::Result<()> {
        self.format = tail.splitter.format.clone().unwrap_or_default();
        self.begin_file();
        let was_busy = (!tail.activity.is_quiet())
            .then_some("a statement may have been running when it started");
        let ddl_obstacle =
            was_busy.or(changes_ddl.then_some("its parameters may change what DDL does"));
        let mut durable = (tail.read_at, Instant::now());
        while !(self.is_over)() {
            let (before, is_read) = (self.sent.end, tail.read_at == durable.0);
            let polled =
                members.survey(durable.0).context(Unreachable).and_then(|(route, newest)| {
                    let learned = Instant::now();
                    tail.advance(&route, &mut |group, end| {
                        self.pass(group, end, durable, ddl_obstacle)
                    })?;
                    Ok((newest.durable, learned))
                });
            self.release(durable)?;
            self.flush()?;
            match polled {
                Ok(newest) if newest.0 > durable.0 => {
                    durable = newest;
                    if is_read {
                        continue;
                    }
                    lock(self.progress).polled = Some(newest.1);
                }
                Ok((_, learned)) => lock(self.progress).polled = Some(learned),
                Err(error) if error.is::<Unreachable>() => tracing::debug!("{error:#}"),
                Err(error) => return Err(error),
            }
            let is_light = self.sent.end - before < MANY_BYTES && durable.1.elapsed() < IDLE_AFTER;
            std::thread::sleep(if is_light { POLL_SOON } else { POLL_LATER });
        }
        Ok(())
    }

    fn pass(
        &mut self,
        mut group: Group,
        end: Place,
        durable: (Lsn, Instant),
        ddl_obstacle: Option<&'static str>,
    ) -> anyhow::Result<()> {
        if let Some(why) = group.obstacle {
            bail!(why);
        }
        if let Some(first) = group.events.first_mut() {
            self.clock.renumber(end.0, first);
        }
        let (mut changes, mut is_ddl) = (Changes::default(), false);
        group.events.iter().for_each(|event| _ = changes.add(event));
        for (table, risk) in changes.risks {
            let least = self.least_risk(table, durable)?;
            ensure!(
                least.is_none_or(|least| risk < least),
                "a cascade or a partial row may have changed the history of a versioned table"
            );
        }
        for statement in &group.statements {
            let replay = judge(statement);
            is_ddl |= replay != Replay::Control;
            match replay {
                Replay::Control => {}
                Replay::Different(why) => bail!(why),
                _ if let Some(why) = ddl_obstacle => bail!(why),
                Replay::Similar(why) => lock(self.progress).flaw = Some(why),
                Replay::Same => {}
            }
        }
        if is_ddl {
            self.risks.clear();
            self.has_new_ddl = true;
        }
        let mut progress = lock(self.progress);
        progress.definitions += u64::from(is_ddl);
        progress.changed.extend(changes.tables);
        let may_join =
            progress.limit.is_none() && progress.lag(Instant::now()) < Some(JOINED_LAG_MAX);
        drop(progress);
        if let Some((held, held_end)) = self.held.as_mut().filter(|_| may_join)
            && held.join(&mut group)
        {
            *held_end = end;
            return Ok(());
        }
        self.release(durable)?;
        self.held = Some((group, end));
        Ok(())
    }

    /// Asks the server about a table that may be versioned.
    fn least_risk(
        &mut self,
        table: TableName,
        durable: (Lsn, Instant),
    ) -> anyhow::Result<Option<Risk>> {
        if let Some(known) = self.risks.get(&table) {
            return Ok(*known);
        }
        if std::mem::take(&mut self.has_new_ddl) {
            self.release(durable).and_then(|()| self.flush())?;
            let begun = Instant::now();
            while !lock(self.progress).is_idle() {
                ensure!(begun.elapsed() < DEFINED_WITHIN, "replay of DDL is slow");
                std::thread::sleep(POLL_SOON);
            }
        }
        let least = least_risk(&mut self.session.open()?, &table)?;
        Ok(*self.risks.entry(table).or_insert(least))
    }

    fn begin_file(&mut self) {
        self.send(&binlog::announcement(&self.sent.file()));
        self.send(&self.format.clone());
    }

    fn release(&mut self, durable: (Lsn, Instant)) -> anyhow::Result<()> {
        let Some((group, end)) = self.held.take() else { return Ok(()) };
        let mut progress = lock(self.progress);
        while progress.limit.is_some_and(|limit| end > limit) {
            drop(progress);
            self.flush()?;
            ensure!(!(self.is_over)(), "stopped");
            std::thread::sleep(POLL_SOON);
            progress = lock(self.progress);
        }
        progress.place = end;
        if !group.events.is_empty() && self.sent.rotate() {
            self.begin_file();
        }
        for mut event in group.events {
            let end = self.sent.advance(event.len());
            binlog::place(&mut event, end);
            self.send(&event);
            progress.on_sent(self.sent.end, durable, Instant::now());
        }
        drop(progress);
        if self.sent.end - self.flushed > BUFFERED_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn send(&mut self, event: &[u8]) {
        self.server.send(&[&[0], event].concat());
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        self.flushed = self.sent.end;
        self.server.flush().context("its replication was interrupted")
    }
}
