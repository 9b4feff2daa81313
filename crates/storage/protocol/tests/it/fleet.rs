//! Recovery and the writer on up to 13,108 groups (128 TiB) over 300 nodes, with real segments that answer in memory.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use protocol::{
    Command, Event, Held, Input, Opened, Output, Record, Recovery, Segment, Timelines, Writer,
};
use types::{
    Epoch, GroupId, Lsn, Members, MembershipEpoch, NodeId, SegmentId, Span, Timeline, VolumeId,
};
use wire::{Batch, Message, Peer, SegmentSpec};

const VOLUME: VolumeId = VolumeId(1);
const NODES: u32 = 300;
const GROUPS: u32 = 13_108;

fn node(index: u32) -> NodeId {
    format!("n{index}").parse().unwrap()
}

fn members(group: u32) -> Members {
    let step = 1 + group % 49;
    Members::first(std::array::from_fn(|slot| node((group * 7 + slot as u32 * step) % NODES)))
        .unwrap()
}

struct Fleet {
    groups: u32,
    segments: BTreeMap<(NodeId, GroupId), Segment>,
    /// How many messages each node has received.
    received: BTreeMap<NodeId, usize>,
}

impl Fleet {
    fn new(groups: u32) -> Fleet {
        let mut segments = BTreeMap::new();
        for group in 0..groups {
            let peer = |(_, holder)| Peer { holder, address: String::new() };
            let spec = SegmentSpec {
                segment: SegmentId { volume: VOLUME, group: GroupId(group) },
                membership: MembershipEpoch::FIRST,
                members: members(group).holders().map(peer).collect(),
                joining: Vec::new(),
                fresh: true,
            };
            for node in members(group).present() {
                segments.insert((node, GroupId(group)), Segment::fresh(node, spec.clone()));
            }
        }
        Fleet { groups, segments, received: BTreeMap::new() }
    }

    /// The group that a message is for, and the segment's answer.
    fn ask(&mut self, node: NodeId, message: Message) -> (GroupId, Message) {
        *self.received.entry(node).or_default() += 1;
        let (segment, input) = match message {
            Message::Seal { segment, epoch } => (segment, Input::Seal { from: 0, epoch }),
            Message::AskTail { segment, epoch, history, after } => {
                (segment, Input::AskTail { from: 0, epoch, history, after })
            }
            Message::Adopt { segment, history, vdl, until, peer } => {
                (segment, Input::Adopt { from: 0, history, vdl, until, peer })
            }
            Message::Append(batch) => (batch.header.segment, Input::Append { from: 0, batch }),
            other => panic!("{other:?}"),
        };
        let (held, mut out) = (self.segments.get_mut(&(node, segment.group)).unwrap(), Vec::new());
        held.handle(input, &mut out);
        loop {
            match out.pop().unwrap() {
                Output::Persist { seq, .. } => held.handle(Input::Persisted { seq }, &mut out),
                Output::Reply { message, .. } => return (segment.group, message),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Opens the volume, with a tick after every so many answers. Returns how often recovery has looked at a group.
    fn open(&mut self, epoch: u64, tick_every: usize) -> (Opened, u64) {
        let setup = |group| (GroupId(group), MembershipEpoch::FIRST, members(group));
        let (groups, timelines) =
            ((0..self.groups).map(setup).collect(), Timelines::KeepOr(Timeline(1)));
        let mut recovery = Recovery::new(VOLUME, Epoch(epoch), groups, timelines);
        let (mut queue, mut answers) = (VecDeque::new(), 0_usize);
        loop {
            queue.extend(std::iter::from_fn(|| recovery.poll()));
            // What is left when the volume is open arrives all the same.
            let Some(Command::Send { node, message }) = queue.pop_front() else {
                return (recovery.outcome().unwrap().unwrap(), recovery.visits());
            };
            let (group, answer) = self.ask(node, message);
            recovery.handle(Event::of(node, group, answer).unwrap());
            answers += 1;
            if answers.is_multiple_of(tick_every) {
                recovery.handle(Event::Tick);
            }
        }
    }

    fn writer(&mut self, opened: Opened) -> Writer {
        let mut writer = Writer::new(VOLUME, opened.epoch(), opened.tails, opened.vdl, 0);
        (0..NODES).for_each(|index| writer.link_up(node(index)));
        self.exchange(&mut writer);
        writer
    }

    fn exchange(&mut self, writer: &mut Writer) {
        for node in writer.receivers().collect::<Vec<_>>() {
            while let Some(bytes) = writer.poll_send(node) {
                let (group, answer) =
                    self.ask(node, Message::Append(Batch::decode(bytes).unwrap()));
                let Message::Ack { epoch, scl, since, full, .. } = answer else {
                    panic!("{answer:?}")
                };
                writer.on_ack(node, group, epoch, Held { scl, since, full });
            }
        }
    }

    /// One record, with all that follows it until the low-water mark has passed it.
    fn commit(&mut self, writer: &mut Writer, groups: &[u32]) {
        let last = writer.submitted();
        let start = last.end.max(Lsn(8));
        let span = Span { start, end: start.plus(8) };
        let part = |group: &u32| (GroupId(*group), Vec::new(), Bytes::from_static(b"row"));
        writer
            .submit(Record { span, prev: last.start, parts: groups.iter().map(part).collect() }, 0);
        writer.flush();
        self.exchange(writer);
        assert_eq!(writer.vdl(), span);
        for low_water in [Lsn::ZERO, span.end] {
            writer.set_low_water(low_water);
            writer.announce();
            self.exchange(writer);
        }
    }

    fn take_messages(&mut self) -> usize {
        std::mem::take(&mut self.received).into_values().sum()
    }
}

#[test]
fn opening_is_linear_in_groups_and_a_commit_is_independent_of_them() {
    let costs = [GROUPS / 4, GROUPS].map(|groups| {
        let mut fleet = Fleet::new(groups);
        let (opened, _) = fleet.open(1, usize::MAX);
        let mut writer = fleet.writer(opened);
        (0..groups).for_each(|group| fleet.commit(&mut writer, &[group]));
        fleet.take_messages();

        fleet.commit(&mut writer, &[0, 1234]);
        assert!(fleet.received.values().all(|messages| *messages < 15), "{:?}", fleet.received);
        let commit = fleet.take_messages();
        writer.announce();
        assert_eq!(writer.receivers().count(), 0, "an idle writer has nothing to say");
        writer.invariants();
        let told = |group| fleet.segments[&(members(group).present()[5], GroupId(group))].report();
        assert!(
            (0..groups).map(told).all(|report| report.vdl.end.min(report.low_water) >= report.scl)
        );
        assert_eq!(told(0).vdl, writer.vdl());

        let (opened, visits) = fleet.open(2, usize::MAX);
        assert_eq!(opened.vdl, writer.vdl());
        // Six seals, a tail and six adoptions each, and another tail for the groups of the last record.
        assert_eq!(fleet.take_messages(), 13 * groups as usize + 2);
        (commit, visits)
    });
    let [(small_commit, small_visits), (commit, visits)] = costs;
    assert_eq!(commit, small_commit);
    assert!(visits <= 4 * small_visits + 100 && visits < 25 * u64::from(GROUPS), "{costs:?}");
}

#[test]
fn nodes_that_work_through_many_questions_are_not_asked_again() {
    let mut fleet = Fleet::new(GROUPS);
    fleet.open(1, 4000);
    // Only the last few questions are repeated.
    let messages = fleet.take_messages();
    assert!(messages < 15 * GROUPS as usize, "{messages}");
}
