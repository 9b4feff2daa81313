//! A session's loop: moves bytes between the sockets and the state machine, and does its waiting.

use std::io;
use std::time::{Duration, Instant};

use pgwire::frames::{BadLength, message};

use super::cancel::Registration;
use super::login::Login;
use super::process_id;
use super::stream::{Patience, Stream, poll};
use super::writer::{self, Failure, Link, Origin};
use super::{Proxy, Replay};
use crate::session::{MESSAGE_BYTES_MAX, Session, Side, Step};

/// How often a session that has used the writer checks whether that has changed.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The same for one that is only connected to it.
const CHECK_UNUSED_EVERY: Duration = Duration::from_secs(30);
/// A statement on the replica is shown on the writer after this long.
const SHOW_AFTER: Duration = Duration::from_millis(100);
/// Between two attempts to connect.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Between two looks at the replica's position.
const REPLAY_POLL: Duration = Duration::from_millis(1);
/// A writer that takes longer to answer one of the proxy's queries is taken for dead.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// An unused connection to the writer may be closed after this long, unless the session depends on it.
const RELEASE_AFTER: Duration = Duration::from_secs(300);

struct Serving<'a> {
    proxy: &'a Proxy,
    client: &'a mut Stream,
    replica: &'a mut Stream,
    link: Option<Link>,
    session: Session,
    login: Login,
    origin: Origin,
    registration: Registration<'a>,
    /// The term in which the session first used the writer.
    term: Option<u64>,
    /// When bytes last went to the writer or came from it.
    used_at: Instant,
    checked_at: Instant,
    asked_replica_at: Instant,
    /// The writer has sent something since the proxy did, so the next bytes begin a round trip.
    has_answered: bool,
}

pub(super) fn run(
    proxy: &Proxy,
    client: &mut Stream,
    replica: &mut Stream,
    mut login: Login,
    origin: Origin,
) -> io::Result<()> {
    let mut session = Session::from_login(&std::mem::take(&mut login.messages));
    let link = proxy.early_logins.connect(&*proxy.cluster, &mut session, (&login, origin));
    let key = process_id::cancel_key(&session, &login.cancel_key, link.as_ref());
    client.send(&message(b'K', &[&key]));
    let registration = proxy.sessions.register(key, login.cancel_key.clone());
    let now = Instant::now();
    let mut serving = Serving {
        proxy,
        client,
        replica,
        link: None,
        session,
        login,
        origin,
        registration,
        term: None,
        used_at: now,
        checked_at: now,
        asked_replica_at: now,
        has_answered: true,
    };
    if let Some(link) = link {
        serving.keep(link);
    }
    let ended = serving.run();
    serving.disconnect();
    serving.replica.send(&message(b'X', &[]));
    ended
}

impl Serving<'_> {
    fn run(&mut self) -> io::Result<()> {
        while !self.client.is_broken {
            // Before new input, which a cancel request that came earlier must not hit.
            if self.registration.take_cancel() {
                self.session.on_cancel();
            }
            self.receive();
            if self.client.is_ended {
                self.session.on_hangup();
            }
            // A promoted replica serves reads without the wait for replay, which would notice this too.
            self.check_term();
            // Nor may a session's first write use a connection from an earlier term.
            if self.link.as_ref().is_some_and(|link| link.term != self.proxy.cluster.term()) {
                self.check_writer();
            }
            let step = self.session.advance();
            if self.term.is_none() && self.session.has_relied_on_writer() {
                self.term = self.link.as_ref().map(|link| link.term);
            }
            self.send();
            match step {
                Step::Receive => self.wait()?,
                Step::Connect => self.connect(),
                Step::Replay { position, waits } => self.await_replay(position, waits),
                Step::Close => break,
            }
        }
        Ok(())
    }

    fn receive(&mut self) {
        if let Some(link) = &mut self.link {
            if !link.stream.input.unread().is_empty() {
                (self.used_at, self.has_answered) = (Instant::now(), true);
            }
            feed(&mut self.session, Side::Writer, &mut link.stream);
        }
        feed(&mut self.session, Side::Replica, self.replica);
        if self.session.take_replica_cancel()
            && !self.replica.is_ended
            && let Some(process) = self.login.cancel_key.first_chunk()
        {
            self.proxy.cluster.cancel_backend(u32::from_be_bytes(*process));
        }
        loop {
            match self.client.input.message(MESSAGE_BYTES_MAX) {
                Ok(Some(message)) => self.session.on_client(message),
                Ok(None) => break,
                Err(BadLength(length)) => {
                    let limit = MESSAGE_BYTES_MAX >> 20;
                    let text = format!(
                        "invalid message length {length}; with write forwarding the limit is {limit} MB"
                    );
                    return self.session.end("08P01", &text);
                }
            }
        }
    }

    fn send(&mut self) {
        if !self.session.has_writer() {
            self.disconnect();
        }
        let output = &mut self.session.output;
        if !output.replica.is_empty() {
            self.asked_replica_at = Instant::now();
        }
        output.events.drain(..).for_each(|event| self.proxy.cluster.count(event));
        self.client.drain(&mut output.client);
        self.replica.drain(&mut output.replica);
        if let Some(link) = self.link.as_mut().filter(|_| !output.writer.is_empty()) {
            if std::mem::take(&mut self.has_answered) {
                std::thread::sleep(link.writer.added_latency);
            }
            link.stream.drain(&mut output.writer);
            self.used_at = Instant::now();
        }
        output.writer.clear();
    }

    fn wait(&mut self) -> io::Result<()> {
        let may_show = self.session.has_activity_to_show();
        let timeout = if may_show {
            Some(SHOW_AFTER)
        } else if self.term.is_some() || self.session.is_asking_writer() {
            Some(CHECK_EVERY)
        } else {
            self.link.as_ref().map(|_| CHECK_UNUSED_EVERY)
        };
        let writer = self.link.as_mut().map(|link| &mut link.stream);
        let is_congested =
            self.replica.is_congested() || writer.as_ref().is_some_and(|it| it.is_congested());
        let reads_servers = !self.client.is_congested();
        let has_unsent =
            self.client.has_unsent() || writer.as_ref().is_some_and(|writer| writer.has_unsent());
        let client = (&mut *self.client, self.session.wants_input() && !is_congested);
        let replica = (&mut *self.replica, reads_servers);
        match writer {
            // Watching a socket costs time in every read. The others wait for `SHOW_AFTER` at most.
            _ if may_show && !has_unsent && self.session.awaits_only_replica() => {
                poll(&mut [replica], timeout)?
            }
            Some(writer) => poll(&mut [client, replica, (writer, reads_servers)], timeout)?,
            None => poll(&mut [client, replica], timeout)?,
        }
        if may_show && self.asked_replica_at.elapsed() >= SHOW_AFTER {
            self.session.show_activity();
        }
        if self.checked_at.elapsed() >= CHECK_EVERY {
            self.checked_at = Instant::now();
            self.check_writer();
        }
        Ok(())
    }

    /// Gives up a writer that has been replaced, hangs, or is no longer needed.
    fn check_writer(&mut self) {
        let (true, Some(link)) = (self.check_term(), &self.link) else { return };
        let cluster = &self.proxy.cluster;
        let is_replaced = link.term != cluster.term()
            || cluster.writer().is_some_and(|now| now.address != link.writer.address);
        let is_silent = link.stream.input.unread().is_empty() && !self.client.is_congested();
        let is_silent_for = |limit| is_silent && self.used_at.elapsed() > limit;
        if is_replaced || self.session.is_asking_writer() && is_silent_for(ANSWER_WITHIN) {
            self.session.on_lost(Side::Writer);
        } else if is_silent_for(RELEASE_AFTER) && !self.session.depends_on_writer() {
            self.session.on_writer_unused();
        }
    }

    /// Ends a session whose commits may not have survived (F10); returns whether it goes on.
    fn check_term(&mut self) -> bool {
        let is_same = self.term.is_none_or(|term| term == self.proxy.cluster.term());
        if !is_same {
            self.session
                .end("57P01", "terminating connection because the primary region has changed");
        }
        is_same
    }

    fn connect(&mut self) {
        let (cluster, until) = (&*self.proxy.cluster, Instant::now() + self.proxy.timeouts.connect);
        let mut trouble = "the volume has no writer".to_owned();
        // The loop in `run` answers a cancel request.
        while !self.registration.is_canceled() && self.check_term() {
            if Instant::now() >= until {
                return self.session.fail("08001", &trouble, "Nothing was sent. Try again.");
            }
            if cluster.replay() == Some(Replay::Promoted) {
                return self.session.on_promoted();
            }
            let term = cluster.term();
            if let Some(writer) = cluster.writer() {
                let address = writer.address.clone();
                let is_replaced = || cluster.writer().is_some_and(|now| now.address != address);
                let gives_up = || self.registration.is_canceled() || is_replaced();
                let (client, settings) =
                    ((&self.login, self.origin), self.session.startup_options());
                match writer::connect(
                    cluster,
                    (writer, term),
                    client,
                    &settings,
                    Patience { until, gives_up: &gives_up },
                ) {
                    Ok(mut link) => {
                        self.session.on_writer_login(&std::mem::take(&mut link.reports));
                        return self.keep(link);
                    }
                    Err(Failure::Unavailable(why)) => trouble = format!("{address}: {why}"),
                    Err(Failure::Refused { sqlstate, text, hint }) => {
                        return self.session.fail(&sqlstate, &text, hint);
                    }
                }
            }
            let streams = &mut [(&mut *self.client, false), (&mut *self.replica, false)];
            if poll(streams, Some(RETRY_AFTER)).is_err() || self.replica.is_ended {
                return;
            }
        }
    }

    fn keep(&mut self, link: Link) {
        self.registration.set_writer(Some((link.resolved, link.cancel_key.clone())));
        (self.link, self.used_at, self.has_answered) = (Some(link), Instant::now(), true);
    }

    fn disconnect(&mut self) {
        if let Some(mut link) = self.link.take() {
            self.registration.set_writer(None);
            link.stream.send(&message(b'X', &[]));
            link.stream.close(Duration::ZERO);
        }
    }

    fn await_replay(&mut self, position: u64, waits: bool) {
        let until = Instant::now() + self.proxy.timeouts.replay;
        while !self.registration.is_canceled() {
            let replay = self.proxy.cluster.replay();
            // After the look, since a position means nothing in another term.
            if !self.check_term() {
                return;
            }
            match replay {
                Some(Replay::Promoted) => return self.session.on_promoted(),
                Some(Replay::At(replayed)) if replayed >= position => {
                    return self.session.on_replay(true);
                }
                _ if !waits || Instant::now() >= until => return self.session.on_replay(false),
                _ => std::thread::sleep(REPLAY_POLL),
            }
        }
    }
}

/// Gives the session all that a server has sent.
fn feed(session: &mut Session, side: Side, server: &mut Stream) {
    loop {
        match server.input.piece(MESSAGE_BYTES_MAX) {
            Ok(Some(piece)) => session.on_server(side, piece),
            Ok(None) if !server.is_ended => return,
            Ok(None) | Err(_) => return session.on_lost(side),
        }
    }
}
