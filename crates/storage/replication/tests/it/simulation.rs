//! The real feed, stamps, backlog and intake between backup's model of a volume (members that lag, fail and forget,
//! truncated logs, empty epochs, new groups) and a follower that loses its connection and crashes.
//! `SIXFOLD_REPLICATION_SEEDS` sets the number of runs.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use backup::source::Reader;
use protocol::Record;
use replication::follower::intake::{Action, Fault, Intake};
use replication::message::{Cursor, Message};
use replication::source::backlog::{Backlog, Limits};
use replication::source::feed::{self, Feed, Found};
use replication::source::stamps::{Stamp, Stamps};
use types::{EpochStart, GroupId, Lsn, Span, Timeline};

use crate::world::{Pages, Shared, World, apply};

const LIMITS: Limits = Limits { memory_bytes: 2 << 10, disk_bytes: 1 << 20 };

/// The secondary's volume.
struct Volume {
    records: Vec<(Record, Timeline)>,
    /// So many of them survive a crash.
    durable: usize,
    timeline: Timeline,
    groups: u32,
    seeded: bool,
    intake: Intake,
}

#[derive(Debug, Default)]
struct Counts {
    compared: u64,
    stamps: u64,
    timelines: u64,
    empty_epochs: u64,
    reseeded: u64,
    resumed_copies: u64,
    spilled: u64,
}

struct Run<'a> {
    world: &'a Shared,
    dir: &'a Path,
    reader: Reader<&'a Shared>,
    stamps: Stamps,
    hold: Option<(Feed<&'a Shared>, Backlog, bool)>,
    /// The log that was sent, and the pages that are still to be.
    connection: Option<(Span, Lsn, Option<Cursor>)>,
    volume: Volume,
    counts: &'a mut Counts,
}

fn pages<'a>(records: impl Iterator<Item = &'a Record>) -> BTreeMap<GroupId, Pages> {
    let mut groups: BTreeMap<GroupId, Pages> = BTreeMap::new();
    for (group, changes, body) in records.flat_map(|record| &record.parts) {
        apply(groups.entry(*group).or_default(), changes, body);
    }
    groups.retain(|_, pages| !pages.is_empty());
    groups
}

impl Volume {
    fn empty() -> Volume {
        let intake = Intake::new(Span::ZERO, Timeline(1), false).expect("an intake");
        Volume {
            records: Vec::new(),
            durable: 0,
            timeline: Timeline(1),
            groups: 1,
            seeded: false,
            intake,
        }
    }

    fn last(&self) -> Span {
        self.records.last().map_or(Span::ZERO, |(record, _)| record.span)
    }

    fn durable(&self) -> Lsn {
        self.records[..self.durable].last().map_or(Lsn::ZERO, |(record, _)| record.span.end)
    }

    /// With the assertions of the real writer.
    fn act(&mut self, action: Action) {
        match action {
            Action::Timeline(timeline) => {
                (self.timeline, self.durable) = (timeline, self.records.len())
            }
            Action::Groups(groups) => self.groups = self.groups.max(groups),
            Action::Append(record, _) => {
                assert!(record.prev == self.last().start && record.span.start >= self.last().end);
                assert!(record.parts.iter().all(|(group, ..)| group.0 < self.groups));
                self.records.push((record, self.timeline));
            }
        }
    }
}

impl Run<'_> {
    fn below(&self, bound: u64) -> u64 {
        self.world.lock().below(bound)
    }

    fn reseed(&mut self) {
        (self.volume, self.connection) = (Volume::empty(), None);
        self.counts.reseeded += 1;
    }

    fn receive(&mut self, message: &[u8]) {
        match self.volume.intake.take(Message::decode(message.to_vec().into()).expect("a message"))
        {
            Ok(actions) => actions.into_iter().for_each(|action| self.volume.act(action)),
            Err(Fault::Reseed(why)) if why.contains("no longer has") => self.reseed(),
            Err(fault) => panic!("{fault:?}"),
        }
    }

    fn connect(&mut self) -> anyhow::Result<()> {
        let (after, mut copy) = self.volume.intake.wanted();
        let is_held =
            |after: &Span| self.hold.as_ref().is_some_and(|hold| hold.1.covers(after.end));
        self.counts.resumed_copies += u64::from(copy.is_some());
        let start = match after {
            Some(after) if is_held(&after) => after,
            _ => {
                self.hold = None;
                let feed = match after {
                    Some(after) if self.below(2) == 0 => Feed::after(self.world, after)?,
                    Some(after) => match Feed::find(self.world, after.end)? {
                        Some(feed) => feed,
                        None => Feed::after(self.world, after)?,
                    },
                    None => {
                        let (feed, seed) = Feed::seeding(self.world)?;
                        self.receive(&Message::Seed(seed).encode());
                        copy = Some(Cursor::first(seed.groups));
                        feed
                    }
                };
                let start = feed.position();
                assert!(after.is_none_or(|after| after == start));
                self.hold =
                    Some((feed, Backlog::new(self.dir.join("held"), start.end, LIMITS), false));
                start
            }
        };
        self.connection = Some((start, start.end, copy));
        Ok(())
    }

    fn fill(&mut self) {
        let everywhere = self.below(10) == 0;
        let Some((feed, backlog, is_forgotten @ false)) = &mut self.hold else { return };
        match feed.turn(everywhere) {
            Ok(Found::Log(timeline, log)) => {
                let message = Message::Log(timeline, feed.groups(), log).encode();
                backlog.push((feed.position().end, message.into())).expect("room");
                assert!(backlog.bytes().0 <= 64 * LIMITS.memory_bytes);
                self.counts.spilled += u64::from(backlog.bytes().1 > 0);
            }
            Ok(Found::Forgotten) => *is_forgotten = true,
            Ok(Found::Nothing) | Err(_) => {}
        }
    }

    fn send(&mut self) {
        let Some(((start, sent, copy), (_, backlog, is_forgotten))) =
            self.connection.zip(self.hold.as_ref())
        else {
            return;
        };
        if let Some(cursor) = copy {
            if let Ok(chunk) = feed::chunk(&mut self.reader, start, cursor) {
                self.connection = Some((start, sent, cursor.after(chunk.to)));
                self.receive(&Message::Chunk(chunk).encode());
            }
            return;
        }
        let entries = backlog.after(sent).expect("held");
        if entries.is_empty() && *is_forgotten {
            return self.receive(&Message::Forgotten.encode());
        }
        for (end, message) in entries {
            self.connection = Some((start, end, None));
            self.receive(&message);
        }
    }

    fn make_durable(&mut self) {
        let volume = &mut self.volume;
        volume.durable = volume.records.len();
        volume.seeded |= volume.intake.is_whole_at(volume.durable());
        if let Some((_, backlog, _)) = self.hold.as_mut().filter(|_| self.connection.is_some()) {
            backlog.confirm(volume.durable());
        }
    }

    fn crash(&mut self) {
        let kept = self.below((self.volume.records.len() - self.volume.durable) as u64 + 1);
        let volume = &mut self.volume;
        volume.durable += kept as usize;
        volume.records.truncate(volume.durable);
        self.connection = None;
        match Intake::new(volume.last(), volume.timeline, volume.seeded) {
            Ok(intake) => volume.intake = intake,
            Err(_) => self.reseed(),
        }
    }

    fn compare(&mut self) {
        let (world, volume) = (self.world.lock(), &self.volume);
        if !volume.seeded {
            return;
        }
        let end = volume.last().end;
        let source = world.log[..world.durable].iter().map(|written| &written.record);
        let source: Vec<&Record> = source.take_while(|record| record.span.end <= end).collect();
        assert_eq!(source.last().map(|record| record.span), Some(volume.last()));
        assert_eq!(
            pages(source.into_iter()),
            pages(volume.records.iter().map(|(record, _)| record))
        );
        let real = volume.records.iter().filter(|(record, _)| record.span.start >= Lsn(1 << 20));
        for (record, timeline) in real {
            let epoch = world.history.entries().iter().rfind(|of| of.begins <= record.span.start);
            assert_eq!(epoch.map(|epoch| epoch.timeline), Some(*timeline), "{}", record.span);
        }
        self.counts.compared += 1;
        self.counts.timelines += u64::from(volume.records[0].1 != volume.timeline);
        let copied = volume.records.iter().find(|(record, _)| record.span.start >= Lsn(1 << 20));
        let followed = copied.map_or(end, |(record, _)| record.span.end)..end;
        let is_empty = |pair: &[EpochStart]| {
            pair[0].begins == pair[1].begins && followed.contains(&pair[0].begins)
        };
        self.counts.empty_epochs += u64::from(world.history.entries().windows(2).any(is_empty));
        if let Some(stamp) = self.stamps.covered_by(end) {
            let older =
                world.log.iter().filter(|of| of.acknowledged.is_some_and(|at| at < stamp.time));
            assert!(
                older
                    .map(|written| written.record.span.end)
                    .all(|acknowledged| acknowledged <= end)
            );
            self.counts.stamps += 1;
        }
    }

    fn step(&mut self, faulty: bool) {
        (0..10).for_each(|_| self.world.lock().tick());
        match self.below(100) {
            0..3 if faulty => self.connection = None,
            3 if faulty && self.volume.seeded => self.crash(),
            4 if faulty && self.below(4) == 0 => self.crash(),
            5 if faulty && self.below(4) == 0 => (self.hold, self.connection) = (None, None),
            6..10 => {
                Stamp::take(&mut self.reader).into_iter().for_each(|stamp| self.stamps.push(stamp))
            }
            10..13 => self.compare(),
            13..20 => self.make_durable(),
            20..50 => self.fill(),
            50..56 if self.connection.is_none() => drop(self.connect()),
            _ => self.send(),
        }
    }
}

#[test]
fn a_secondary_has_the_pages_timelines_and_stamped_commits_of_its_primary() {
    let seeds =
        std::env::var("SIXFOLD_REPLICATION_SEEDS").map_or(10, |seeds| seeds.parse().unwrap());
    let (dir, mut counts) = (tempfile::tempdir().unwrap(), Counts::default());
    for seed in 0..seeds {
        println!("seed {seed}");
        let world = Shared(Mutex::new(World::new(seed)));
        let reader = Reader::new(&world).unwrap();
        let (stamps, volume, counts) = (Stamps::default(), Volume::empty(), &mut counts);
        let (world, dir, hold, connection) = (&world, dir.path(), None, None);
        let mut run = Run { world, dir, reader, stamps, hold, connection, volume, counts };
        world.lock().faulty = true;
        (0..800).for_each(|_| run.step(true));
        (world.lock().faulty, world.lock().writing) = (false, false);
        let is_current = |run: &Run<'_>| {
            let last = world.lock().log.last().map(|written| written.record.span);
            run.volume.seeded && last == Some(run.volume.last())
        };
        let caught_up = (0..20_000).any(|_| {
            run.step(false);
            is_current(&run)
        });
        assert!(caught_up, "the secondary does not catch up");
        run.compare();
    }
    let Counts { compared, stamps, timelines, empty_epochs, reseeded, resumed_copies, spilled } =
        counts;
    let seen = [compared, stamps, timelines, empty_epochs, reseeded, resumed_copies, spilled];
    assert!(seen.iter().all(|count| *count > 0), "{counts:?}");
}
