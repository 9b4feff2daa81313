//! A node whose flushes are behind slows its writer before it stops reading.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use types::*;
use wire::*;

use crate::common::*;
use crate::disks::Gated;

/// A writer's connection, which shows every frame.
struct Writer(TcpStream, Decoder);

impl Writer {
    fn connect(cluster: &Cluster, is_current: bool) -> Writer {
        let az = if is_current { version::NEGOTIATES } else { 0 };
        let hello = Hello {
            version: version::OLDEST_VERSION,
            cluster: CLUSTER,
            from: Speaker::Control,
            az,
        };
        let stream = TcpStream::connect(cluster.address("a1")).expect("connected");
        let mut writer = Writer(stream, Decoder::new());
        assert!(matches!(writer.call(&frame::encode_hello(&hello)), Frame::Welcome(_)));
        if is_current {
            writer.0.write_all(&frame::encode_version()).expect("sent");
        }
        writer
    }

    fn call(&mut self, frame: &[u8]) -> Frame {
        self.0.write_all(frame).expect("sent");
        loop {
            if let Some(answer) = self.1.next().expect("well formed") {
                return answer;
            }
            let mut byte = [0];
            self.0.read_exact(&mut byte).expect("an answer");
            self.1.feed(&byte);
        }
    }

    /// The pace that comes with the batch's acknowledgement.
    fn append(&mut self, batch: Batch) -> Option<Duration> {
        let answer = self.call(&frame::encode(1, &Message::Append(batch)));
        assert!(
            matches!(answer, Frame::Message { message: Message::Ack { .. }, .. }),
            "{answer:?}"
        );
        self.1.take_pace()
    }
}

#[test]
fn the_pace_follows_the_backlog_and_an_older_writer_is_not_told() {
    let mut cluster = Cluster::start_with(small());
    cluster.open(&all(), &first_epoch(), Span::ZERO, Lsn::ZERO);
    cluster.stop_node("a1");
    let disk = Arc::new(Gated::default());
    cluster.start_node_on("a1", disk.clone());
    let no_flushes = disk.gate.lock().expect("no panic");
    let mut writer = Writer::connect(&cluster, true);
    let announcement = |count: u64| batch(1, count, count, record(count - 1).meta.span);

    // The limit is 1 MiB.
    assert_eq!(writer.append(heavy_batch(1, 0, 60, Span::ZERO, 10_000)), None);
    let first = wait_for("a pace", || writer.append(announcement(60)));
    writer.append(heavy_batch(1, 60, 90, record(59).meta.span, 10_000));
    wait_for("a slower one", || writer.append(announcement(90)).filter(|pace| *pace > first * 10));
    assert_eq!(Writer::connect(&cluster, false).append(announcement(90)), None);

    drop(no_flushes);
    wait_for("its end", || writer.append(announcement(90)).filter(Duration::is_zero));
    assert_eq!(writer.append(announcement(90)), None);
}

#[test]
fn an_archiver_that_is_behind_slows_loads() {
    // With so much memory, flushes are never behind.
    let mut options = segstore::Options::default();
    options.set_memory(4 << 30);
    let mut cluster = Cluster::start_with(options);
    cluster.open(&all(), &first_epoch(), Span::ZERO, Lsn::ZERO);
    Cluster::names().skip(1).for_each(|name| cluster.stop_node(name));
    let mut writer = Writer::connect(&cluster, true);
    for at in 0..50 {
        assert_eq!(writer.append(heavy_batch(1, at, at + 1, Span::ZERO, 1 << 20)), None);
    }
    let from = Speaker::Node { node: id("b1"), incarnation: Incarnation(1) };
    let party = link::Party { cluster: CLUSTER, from, az: None, az_latency: Duration::ZERO };
    let archiver =
        link::Client::connect(id("a1"), cluster.address("a1"), &party, Duration::from_secs(60));
    let mut archiver = archiver.expect("welcomed");
    archiver.call(&Message::AskStanding { segment: SEGMENT }).expect("a report");
    let mut pace_at = |after| {
        let pull = Message::Pull { segment: SEGMENT, history: first_epoch(), after, bytes_max: 1 };
        archiver.call(&pull).expect("log");
        writer.append(batch(1, 50, 50, Span::ZERO))
    };
    wait_for("a pace", || pace_at(Lsn::ZERO));
    wait_for("its end", || pace_at(end(48)).filter(Duration::is_zero));
}
