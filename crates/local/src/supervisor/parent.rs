//! The parent of the services: starts them, collects the dead, answers `dev start`, stops in order.

use std::collections::BTreeMap;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, WaitOptions, WaitStatus, getpid, set_child_subreaper, wait};
use system::processes::{Process, signal_all};
use system::{say, signals};

use super::last_backup;
use super::request::{self, Request};
use crate::directory::layout::Layout;
use crate::directory::names::WRITER;
use crate::directory::saved::Saved;
use crate::members::member::{self, Member, Role};

/// How long the instance may take to stop in order before it is killed: nothing is lost by that.
const INSTANCE_STOPS_WITHIN: Duration = Duration::from_secs(40);
/// The same for the others, which have less to do.
const OTHERS_STOP_WITHIN: Duration = Duration::from_secs(10);
const TURN: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// The running cluster.
pub(crate) struct Supervisor {
    pub layout: Layout,
    pub saved: Saved,
    socket: UnixListener,
    children: BTreeMap<u32, String>,
    /// How the last process of a member ended, by name.
    ends: BTreeMap<String, String>,
}

impl Supervisor {
    /// A supervisor with no children yet. Orphans of killed children become its own, so that they
    /// are collected.
    pub fn new(layout: Layout, saved: Saved) -> anyhow::Result<Supervisor> {
        set_child_subreaper(Some(getpid())).context("cannot become a child subreaper")?;
        let socket = request::listen(&layout)?;
        Ok(Supervisor { layout, saved, socket, children: BTreeMap::new(), ends: BTreeMap::new() })
    }

    /// Starts a service that is down.
    pub fn start(&mut self, name: &str) -> anyhow::Result<u32> {
        self.collect();
        let member = member::find(&self.layout, &self.saved, name)?;
        ensure!(!member.role.is_run_by_agent(), "the agent starts {name}");
        if let Some(process) = member.process(&self.layout) {
            bail!("{name} is already running (process {})", process.pid);
        }
        let process = member.spawn(&self.layout, &self.saved)?;
        self.ends.remove(name);
        self.children.insert(process.pid, member.name);
        tracing::debug!(name, pid = process.pid, "started");
        Ok(process.pid)
    }

    /// How a member ended, if it did since it was last started.
    pub fn end_of(&self, name: &str) -> Option<&str> {
        self.ends.get(name).map(String::as_str)
    }

    /// One turn of supervision: waits a little for a request, carries it out, collects the dead.
    pub fn turn(&mut self) -> anyhow::Result<()> {
        let mut watched = [PollFd::new(&self.socket, PollFlags::IN)];
        match poll(&mut watched, Some(&TURN)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for requests"),
        }
        while let Ok((stream, _)) = self.socket.accept() {
            if let Err(error) = request::serve(&stream, |request| self.carry_out(request)) {
                say(&format!("request failed: {error:#}"));
            }
        }
        self.collect();
        Ok(())
    }

    /// Returns the id of a process that it has started.
    fn carry_out(&mut self, request: &Request) -> anyhow::Result<Option<u32>> {
        let mut saved = self.saved.clone();
        match request {
            Request::Ping => return Ok(None),
            Request::Start(name) => return self.start(name).map(Some),
            Request::Add(name) => saved.add_replica(name)?,
            Request::Serve(name, served) => drop(saved.served.insert(name.clone(), served.clone())),
            Request::Remove(name) if name == WRITER => {}
            Request::Remove(name) => {
                saved.replicas.remove(name);
                saved.served.remove(name);
                saved.http.remove(name);
            }
        }
        self.layout.save(&saved)?;
        self.saved = saved;
        Ok(None)
    }

    /// Collects children and orphans that have ended.
    fn collect(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let pid = u32::try_from(pid.as_raw_nonzero().get()).unwrap_or(0);
            let Some(name) = self.children.remove(&pid) else { continue };
            let how = describe(status);
            say(&format!("{name} (process {pid}) exited {how}"));
            self.ends.insert(name, how);
        }
    }

    /// Stops everything: the instance first, while the nodes can still take its last log. A second
    /// request to stop, or a member that takes too long, is answered by killing.
    pub fn stop(&mut self) {
        say("stopping");
        let asked = signals::requests();
        // First, or it would restart what is stopped.
        self.stop_all(&[Role::Agent], OTHERS_STOP_WITHIN, asked);
        self.stop_all(&[Role::Compute], INSTANCE_STOPS_WITHIN, asked);
        last_backup::catch_up(&self.layout, &self.saved, &|| signals::requests() > asked);
        self.stop_all(&[Role::Node, Role::Router, Role::Api], OTHERS_STOP_WITHIN, asked);
        self.stop_all(&[Role::Control], OTHERS_STOP_WITHIN, asked);
    }

    fn stop_all(&mut self, roles: &[Role], limit: Duration, asked: u32) {
        let layout = self.layout.clone();
        let mut members = member::all(&layout, &self.saved);
        members.retain(|member| roles.contains(&member.role));
        for member in &members {
            let processes = member.processes(&layout);
            report(signal_each(&processes, Signal::CONT));
            match member.process(&layout) {
                Some(process) => report(process.signal(Signal::TERM).map(drop)),
                // PostgreSQL without its daemon cannot stop in order: its log has nowhere to go.
                None => report(signal_each(&processes, Signal::KILL)),
            }
        }
        let begun = Instant::now();
        loop {
            members.retain(|member| !member.processes(&layout).is_empty());
            self.collect();
            if members.is_empty() {
                return;
            }
            if begun.elapsed() > limit || signals::requests() > asked {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let names = members.iter().map(Member::shown_name).collect::<Vec<_>>().join(" ");
        say(&format!("killing {names}: clean shutdown did not finish; no committed data is lost"));
        report(signal_all(Signal::KILL, || member::processes(&layout, &members)).map(drop));
        self.collect();
    }
}

fn signal_each(processes: &[Process], signal: Signal) -> anyhow::Result<()> {
    processes.iter().try_for_each(|process| process.signal(signal).map(drop))
}

fn report(result: anyhow::Result<()>) {
    if let Err(error) = result {
        say(&format!("{error:#}"));
    }
}

fn describe(status: WaitStatus) -> String {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(0), _) => "normally".to_owned(),
        (Some(code), _) => format!("with status {code}"),
        (None, Some(signal)) => format!("on signal {signal}"),
        (None, None) => "for an unknown reason".to_owned(),
    }
}
