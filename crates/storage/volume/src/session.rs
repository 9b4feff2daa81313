//! A volume opened for writing and reading by one thread.
//!
//! Nothing runs in the background: records move, and nodes are reconnected, only inside these calls. A
//! session sends no heartbeats and adds no groups; it suits tools and tests rather than a database server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use link::Party;
use protocol::{Opened, Record, Timelines};
use registry::{Client, VolumeInfo};
use types::{Epoch, GroupId, Lsn, PageKey, Span, Timeline};
use wire::{Change, Speaker};

use crate::membership::addresses;
use crate::metrics::LogMetrics;
use crate::open::epoch::open_volume;
use crate::read::completeness::Standings;
use crate::read::log::{LogReader, LogRecord};
use crate::read::pages::HedgedReader;
use crate::read::scan::NodeReader;
use crate::state::{Positions, VolumeState};
use crate::write::limits::check_length;
use crate::write::log::{LogError, VolumeLog};

/// Where the first record starts; position zero means "no record".
const FIRST: Lsn = Lsn(8);

/// See the module's description.
#[derive(Debug)]
pub struct Session {
    log: VolumeLog,
    state: Arc<VolumeState>,
    info: VolumeInfo,
    pages: HedgedReader,
    nodes: NodeReader,
    standings: Standings,
    watermark: u64,
}

impl Session {
    /// Opens the volume in a new epoch, which fences any earlier writer. `name` identifies this client.
    ///
    /// # Errors
    /// When the name is not valid, the control plane refuses, or the volume is not open after `timeout`.
    pub fn open(
        control: &Client,
        volume: &VolumeInfo,
        name: &str,
        timeout: Duration,
    ) -> anyhow::Result<Session> {
        Session::open_with(control, volume, (name, timeout), |_| Ok(()))
    }

    /// Opens a volume whose segments were seeded as durable up to `last`, although each may lack its parts after `from`.
    /// The caller submits every record in between; a segment passes over the parts that it has.
    ///
    /// # Errors
    /// As [`Session::open`], and when the volume does not end with `last`.
    #[doc(hidden)]
    pub fn open_to_complete(
        control: &Client,
        volume: &VolumeInfo,
        name: &str,
        timeout: Duration,
        (from, last): (Span, Span),
    ) -> anyhow::Result<Session> {
        Session::open_with(control, volume, (name, timeout), |opened| {
            ensure!(opened.vdl == last, "another client is writing this volume");
            (opened.vdl, opened.low_water) = (from, opened.low_water.min(from.end));
            opened.tails.iter_mut().for_each(|group| group.tail = group.tail.min(from.end));
            Ok(())
        })
    }

    fn open_with(
        control: &Client,
        volume: &VolumeInfo,
        (name, timeout): (&str, Duration),
        adjust: impl FnOnce(&mut Opened) -> anyhow::Result<()>,
    ) -> anyhow::Result<Session> {
        let name = name.parse().context("invalid client name")?;
        let party = Party {
            cluster: volume.cluster,
            from: Speaker::Instance { name, volume: volume.id },
            az: None,
            az_latency: Duration::ZERO,
        };
        let (begun, timelines) = (Instant::now(), Timelines::KeepOr(Timeline(1)));
        let stop = &|| begun.elapsed() > timeout;
        let mut found = open_volume(control, volume, None, timelines, &party, &mut |_| (), stop)?;
        adjust(&mut found.opened)?;
        let (info, watermark) = (found.info, found.opened.watermark);
        let positions = Positions::of(&found.opened);
        let state = Arc::new(VolumeState::new(info.id, Epoch(info.epoch), positions));
        for (node, address) in addresses(&info) {
            state.set_address(node, &address);
        }
        let (owner, metrics) = (Arc::clone(&state), LogMetrics::default());
        Ok(Session {
            log: VolumeLog::new(found.links, found.opened, &info.groups, owner, metrics),
            pages: HedgedReader::new(party.clone(), || ()),
            nodes: NodeReader::new(party.clone(), addresses(&info)),
            standings: Standings::new(party),
            state,
            info,
            watermark,
        })
    }

    /// The log underneath, for callers that drive it themselves.
    pub fn log(&mut self) -> &mut VolumeLog {
        &mut self.log
    }

    /// Appends a record that changes pages of one group. It is durable after the next [`Session::commit`].
    ///
    /// # Errors
    /// When the volume has no such group, the body is empty, or the record does not fit into a batch.
    pub fn append(
        &mut self,
        group: GroupId,
        changes: Vec<Change>,
        body: Bytes,
    ) -> anyhow::Result<Span> {
        ensure!(self.info.groups.iter().any(|of| of.id == group.0), "no group {group}");
        ensure!(!body.is_empty(), "a record needs at least one byte");
        let last = self.log.writer().submitted();
        let start = last.end.max(FIRST);
        let span = Span { start, end: start.plus(body.len() as u64).aligned() };
        let record = Record { span, prev: last.start, parts: vec![(group, changes, body)] };
        check_length(&record)?;
        self.log.writer().submit(record, self.watermark);
        Ok(span)
    }

    /// Waits until four of six copies hold everything appended; returns the durable point.
    ///
    /// # Errors
    /// When another writer has opened the volume, or after `timeout`. The records may be durable all the same.
    pub fn commit(&mut self, timeout: Duration) -> Result<Lsn, LogError> {
        let (begun, last) = (Instant::now(), self.log.writer().submitted());
        self.log.send();
        while self.log.vdl() != last {
            if begun.elapsed() > timeout {
                return Err(anyhow!("no write quorum within {timeout:?}").into());
            }
            let pause = self.log.idle();
            self.log.turn(pause)?;
            self.log.send();
        }
        Ok(last.end)
    }

    /// The pages as of the durable point; `None` where a page does not exist.
    ///
    /// # Errors
    /// When no complete member answers.
    pub fn read_pages(
        &self,
        group: GroupId,
        keys: &[PageKey],
    ) -> anyhow::Result<Vec<Option<Bytes>>> {
        let _hold = self.state.hold_reads();
        let read = self.pages.pages(self.state.segment(group), &self.state.route(group), keys);
        read.map_err(|why| anyhow!("cannot read from group {group}: {why}"))
    }

    /// The durable records that end after `start`.
    ///
    /// # Errors
    /// When too few members answer, or they no longer retain that part of the log.
    pub fn read_log(&mut self, start: Lsn) -> anyhow::Result<Vec<LogRecord>> {
        let end = self.log.vdl().end;
        let mut log = LogReader::new(&mut self.nodes, start, |record| record.span.end > end);
        for group in &self.info.groups {
            let segment = self.state.segment(GroupId(group.id));
            let members = group.members.iter().map(|member| (member.node, member.address.clone()));
            let standing = self.standings.of(segment, &members.collect::<Vec<_>>(), end, || end);
            log.pull(segment, &standing.map_err(|why| anyhow!(why))?)?;
        }
        Ok(log.into_records())
    }
}
