//! Acts as the replication source of one server. It gets the groups that are safe to replay, as one endless file.

use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use mywire::server::{Column, Connection, Reply};
use types::Lsn;

use super::binlog::{self, FIRST_EVENT_AT, Group};
use super::statements::{Replay, judge};
use super::tail::{Tail, Unreachable};
use crate::catalog::lock;
use crate::create::random_password;
use crate::progress::{Place, Progress};
use crate::storage::Members;

/// The name under which the server knows the stream.
pub const FILE: &str = "volume.000001";
/// Between two questions to storage: after a few commits, and when there are many or none.
const POLL_SOON: Duration = Duration::from_millis(8);
const POLL_LATER: Duration = Duration::from_millis(25);
const MANY_BYTES: u32 = 8 << 10;
const IDLE_AFTER: Duration = Duration::from_secs(2);
const LOGIN_WITHIN: Duration = Duration::from_secs(5);
const BUFFERED_BYTES_MAX: u32 = 1 << 20;
/// Up to this lag, transactions are joined, which takes less CPU. Beyond it they stay apart, to run in parallel.
const JOINED_LAG_MAX: Duration = Duration::from_millis(300);
const QUERY: u8 = 3;
const DUMP: u8 = 0x12;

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
    sent: u32,
    flushed: u32,
    /// The last group and its end, which the next may be joined to.
    held: Option<(Group, Place)>,
}

impl<'a> Feed<'a> {
    /// Waits for the server. MariaDB replicates only over TCP; other local users do not have the password.
    pub fn accept(
        sockets: &Sockets,
        password: &str,
        progress: &'a Mutex<Progress>,
        is_over: &'a dyn Fn() -> bool,
    ) -> anyhow::Result<Feed<'a>> {
        while !is_over() {
            let Ok((socket, _)) = sockets.listener.accept() else {
                std::thread::sleep(POLL_SOON);
                continue;
            };
            match greet(socket.try_clone()?, password) {
                Ok(server) => {
                    sockets.accepted.get_or_init(|| socket);
                    return Ok(Feed {
                        server,
                        progress,
                        is_over,
                        sent: FIRST_EVENT_AT,
                        flushed: 0,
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
        self.send(&binlog::announcement(FILE));
        self.send(tail.splitter.format.as_deref().unwrap_or_default());
        let was_busy = (!tail.activity.is_quiet())
            .then_some("a statement may have been running when it started");
        let ddl_obstacle =
            was_busy.or(changes_ddl.then_some("its parameters may change what DDL does"));
        let mut durable = (tail.read_at, Instant::now());
        while !(self.is_over)() {
            let (before, is_read) = (self.sent, tail.read_at == durable.0);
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
            let is_light = self.sent - before < MANY_BYTES && durable.1.elapsed() < IDLE_AFTER;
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
        for statement in &group.statements {
            match judge(statement) {
                Replay::Control => {}
                Replay::Different(why) => bail!(why),
                _ if let Some(why) = ddl_obstacle => bail!(why),
                Replay::Similar(why) => lock(self.progress).flaw = Some(why),
                Replay::Same => {}
            }
        }
        let progress = lock(self.progress);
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
        for mut event in group.events {
            self.sent =
                self.sent.checked_add(event.len() as u32).context("it has replayed 4 GiB")?;
            binlog::place(&mut event, self.sent);
            self.send(&event);
            progress.on_sent(self.sent, durable, Instant::now());
        }
        drop(progress);
        if self.sent - self.flushed > BUFFERED_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn send(&mut self, event: &[u8]) {
        self.server.send(&[&[0], event].concat());
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        self.flushed = self.sent;
        self.server.flush().context("its replication was interrupted")
    }
}

/// Answers what a replica asks before it asks for the log.
fn greet(socket: TcpStream, password: &str) -> anyhow::Result<Connection<TcpStream>> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(LOGIN_WITHIN))?;
    let challenge = random_password()?.as_bytes()[..20].try_into()?;
    let mut server = Connection::accept(socket, "10.11.0-MariaDB", &challenge, Some(password))?;
    let row = |values: &[&str]| {
        let row = values.iter().map(|value| Some(value.as_bytes().to_vec())).collect();
        Reply::Rows(vec![Column::new(b"value"); values.len()], vec![row])
    };
    loop {
        let reply = match server.command()?.split_first() {
            Some((&DUMP, _)) => return Ok(server),
            Some((&QUERY, b"SELECT UNIX_TIMESTAMP()")) => {
                row(&[&UNIX_EPOCH.elapsed()?.as_secs().to_string()])
            }
            Some((&QUERY, b"SHOW VARIABLES LIKE 'SERVER_ID'")) => row(&["server_id", "1"]),
            Some((&QUERY, b"SELECT @master_binlog_checksum")) => row(&["NONE"]),
            _ => Reply::Done(0),
        };
        server.reply(&reply, false);
    }
}
