//! Gossip on the wire. From version 5 on, batches travel and are stored as the peer's log has them (rule N7).

use std::time::Instant;

use anyhow::bail;
use bytes::Bytes;
use protocol::{Input, LogEntry};
use segstore::PackedEntry;
use types::{NodeId, SegmentId};
use wire::{Extension, Message, PackedBatch, SegmentReport};

use crate::log::dispatch::bytes_of;
use crate::log::event_loop::LogLoop;
use crate::requester::ConnectionId;

impl LogLoop {
    /// Turns a peer's `Gossip` into the `Pull` that the segment knows, and notes how its line wants the answers.
    pub(super) fn gossip_as_pull(&mut self, line: ConnectionId, message: Message) -> Message {
        if let Message::Chunk(bytes) = &message
            && let Ok(Extension::Gossip { segment, history, after, bytes_max }) =
                Extension::decode(bytes.clone())
        {
            self.gossip_lines.insert(line);
            return Message::Pull { segment, history, after, bytes_max };
        }
        message
    }

    /// A peer's answer to a question of ours.
    pub(super) fn take_answer(&mut self, peer: NodeId, request: u64, message: Message) {
        let Some(asked) = self.peers.answered(peer, request) else { return };
        let Message::Chunk(bytes) = message else { return self.queue_answer(peer, asked, message) };
        match parse_packed(bytes) {
            Ok((report, packed)) => {
                let batches = packed.iter().map(PackedBatch::unpack).collect();
                self.queue_answer(peer, asked, Message::Fill { segment: asked, report, batches });
                self.pulled = packed;
                self.handle_inputs();
                self.pulled.clear();
            }
            Err(error) => {
                tracing::warn!(%peer, %error, "malformed reply from a peer");
                self.inputs.push_back((asked, Input::PeerRefused { peer, refusal: None }));
            }
        }
    }

    /// An entry as the log takes it. A whole batch from a peer keeps its bytes.
    pub(super) fn packed(&self, entry: &LogEntry) -> PackedEntry {
        let LogEntry::Batch(batch) = entry else { return entry.into() };
        let pulled = self.pulled.binary_search_by_key(&batch.header.last, |of| of.header().last);
        match pulled.map(|index| &self.pulled[index]) {
            Ok(pulled) if *pulled.header() == batch.header => PackedEntry::Batch(pulled.clone()),
            _ => entry.into(),
        }
    }

    fn queue_answer(&mut self, peer: NodeId, asked: SegmentId, message: Message) {
        let now = Instant::now();
        let (segment, input) = match message {
            // Asked for before the disk was full; it is asked for again.
            Message::Fill { .. } if self.unwritten.is_waiting() => {
                (asked, Input::PeerRefused { peer, refusal: None })
            }
            Message::Fill { segment, report, batches } => {
                self.shared.metrics.filled_batches.inc_by(batches.len() as u64);
                batches.iter().for_each(|batch| self.throttle.note(bytes_of(batch)));
                let held = self.segments.get(&segment);
                let scls = held.and_then(|held| held.scls(&report));
                let lags = scls.is_some_and(|scls| self.lagging.note((segment, peer), scls, now));
                match held.filter(|_| !lags) {
                    Some(held) if held.is_fed(now) => {}
                    Some(_) if !batches.is_empty() => self.pace.hurry(segment, now),
                    Some(held) if held.is_settled_like(&report) => {
                        self.pace.note_equal(segment, peer, now)
                    }
                    Some(held) if held.is_level_with(&report) => self.pace.note_quiet(segment, now),
                    _ => self.pace.wake(segment, now),
                }
                (segment, Input::Filled { from_peer: peer, report, batches })
            }
            Message::Report { segment, report } => {
                (segment, Input::Filled { from_peer: peer, report, batches: Vec::new() })
            }
            Message::Refused(refusal) => {
                (asked, Input::PeerRefused { peer, refusal: Some(refusal) })
            }
            other => {
                tracing::warn!(%peer, kind = other.kind(), "unexpected reply from a peer");
                (asked, Input::PeerRefused { peer, refusal: None })
            }
        };
        if segment == asked {
            self.inputs.push_back((segment, input));
        } else {
            tracing::warn!(%peer, %segment, %asked, "a peer replied for the wrong segment");
        }
    }
}

fn parse_packed(bytes: Bytes) -> anyhow::Result<(SegmentReport, Vec<PackedBatch>)> {
    let Extension::Packed { report, batches } = Extension::decode(bytes)? else {
        bail!("it does not answer a request for log");
    };
    Ok((report, batches.into_iter().map(PackedBatch::parse).collect::<Result<_, _>>()?))
}
