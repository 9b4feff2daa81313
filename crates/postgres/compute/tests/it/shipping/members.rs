//! A writer whose six members acknowledge whatever they are sent. The `ship` example uses this file too.

use bytes::Bytes;
use protocol::{GroupSetup, Held, Writer};
use types::{Epoch, GroupId, Lsn, Members, MembershipEpoch, NodeId, Span, VolumeId};
use wire::BatchHeader;

const EPOCH: Epoch = Epoch(1);

fn nodes() -> [NodeId; 6] {
    ["a1", "a2", "b1", "b2", "c1", "c2"].map(|name| name.parse().expect("a name"))
}

/// A writer of so many groups that goes on after the record `last`.
pub fn writer(groups: u32, last: Span) -> Writer {
    let members = Members::first(nodes()).expect("six nodes");
    let membership = MembershipEpoch(1);
    let setup = |id| GroupSetup { group: GroupId(id), membership, members, tail: Lsn::ZERO };
    let mut writer = Writer::new(VolumeId(1), EPOCH, (0..groups).map(setup).collect(), last, 0);
    nodes().into_iter().for_each(|node| writer.link_up(node));
    writer
}

/// Closes the open batches, and has all members acknowledge them. `take` sees what the first is sent.
pub fn deliver(writer: &mut Writer, take: &mut dyn FnMut(Bytes)) {
    writer.flush();
    for (index, node) in nodes().into_iter().enumerate() {
        while let Some(batch) = writer.poll_send_packed(node) {
            let (header, _) = BatchHeader::peek(&batch).expect("a batch");
            let held = Held { scl: header.last, since: MembershipEpoch(1), full: true };
            writer.on_ack(node, header.segment.group, EPOCH, held);
            if index == 0 {
                take(batch);
            }
        }
    }
    assert_eq!(writer.vdl(), writer.submitted());
}
