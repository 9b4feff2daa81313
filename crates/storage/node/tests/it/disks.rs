//! Nodes whose disk is full, slow or fails.

use types::*;
use wire::*;

use crate::common::*;

/// A cluster with three records, whose node b1 has been rebuilt on a disk that can be told to fail.
fn with_b1_in_memory(store: segstore::Options) -> (Cluster, std::sync::Arc<env::MemDisk>) {
    let mut cluster = Cluster::start_with(store);
    cluster.open(&all(), &first_epoch(), Span::ZERO, Lsn::ZERO);
    for name in all() {
        append(&cluster, name, &batch(1, 0, 3, Span::ZERO));
    }
    cluster.stop_node("b1");
    let disk = std::sync::Arc::new(env::MemDisk::new());
    cluster.start_node_on("b1", disk.clone());
    wait_for("it is created blank", || cluster.report("b1").ok());
    wait_for("its log is filled", || cluster.report("b1").ok().filter(|r| r.scl == end(2)));
    (cluster, disk)
}

#[test]
fn a_node_whose_disk_fails_acknowledges_nothing_more_and_ends() {
    let (mut cluster, disk) = with_b1_in_memory(small());
    let mut client = cluster.connect("b1");
    disk.set_failing(Some(env::Operation::Write));
    let answer = client.call(&Message::Append(batch(1, 3, 5, Span::ZERO)));
    assert!(
        matches!(answer, Err(link::LinkError::Closed { .. } | link::LinkError::Io { .. })),
        "{answer:?}"
    );
    let why = cluster.wait_for_end("b1");
    assert!(why.contains("hot log cannot be written"), "{why}");
}

#[test]
fn a_node_whose_disk_fails_to_sync_ends_and_has_what_it_acknowledged() {
    for failing in [env::Operation::Sync, env::Operation::SyncDir] {
        let (mut cluster, disk) = with_b1_in_memory(small());
        wait_for("it is full", || {
            append(&cluster, "b1", &batch(1, 3, 3, Span::ZERO));
            cluster.report("b1").ok().filter(|r| r.full)
        });
        let mut client = cluster.connect("b1");
        disk.set_failing(Some(failing));
        let mut acknowledged = end(2);
        let last = (3..1000).find(|n| {
            let batch = heavy_batch(1, *n, n + 1, record(n - 1).meta.span, 4000);
            match client.call(&Message::Append(batch)) {
                Ok(Message::Ack { scl, .. }) => acknowledged = scl,
                Err(error) if error.refusal().is_none() => return true,
                other => panic!("not {other:?}"),
            }
            false
        });
        assert!(last.is_some(), "{failing}: it works on");
        let why = cluster.wait_for_end("b1");
        assert!(why.contains("fail") || why.contains("stopped"), "{why}");
        let left = disk.crash(env::Survive::Nothing);
        left.set_failing(None);
        cluster.start_node_on("b1", std::sync::Arc::new(left));
        let report = cluster.report("b1").expect("restored");
        assert!(report.scl >= acknowledged, "{failing}: {} of {acknowledged}", report.scl);
    }
}

#[test]
fn a_node_with_a_full_disk_acknowledges_nothing_serves_reads_and_goes_on_when_there_is_room() {
    let store = segstore::Options { log_file_bytes: 1 << 20, ..Default::default() };
    let (mut cluster, disk) = with_b1_in_memory(store);
    let announcement = batch(1, 3, 3, Span::ZERO);
    wait_for("it is full", || {
        append(&cluster, "b1", &announcement);
        cluster.report("b1").ok().filter(|r| r.full)
    });
    disk.set_capacity(Some(disk.used_bytes()));
    let is_full = |cluster: &Cluster| {
        cluster.metrics_text("b1").contains("node_disk_full{role=\"node\",name=\"b1\"} 1")
    };
    let mut client = cluster.connect("b1");
    let (mut sent, batches) = (0, 200);
    for n in 0..batches {
        client
            .send(&Message::Append(heavy_batch(1, 3 + n, 4 + n, Span::ZERO, 50_000)))
            .expect("sent");
        sent += 1;
    }
    wait_for("its disk is full", || is_full(&cluster).then_some(()));
    // Long enough for all to have come, and for some to be tried again.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let acknowledged = wait_for("what it acknowledged is told", || {
        let Ok(Message::Segments(told)) = cluster.connect("b1").call(&Message::ListSegments) else {
            return None;
        };
        told.first().map(|(_, report)| report.scl)
    });
    assert!(end(2) <= acknowledged && acknowledged < end(2 + sent), "{acknowledged}");
    let left = disk.crash(env::Survive::Nothing);
    assert_eq!(read(&cluster, "b1", 0, end(0)), Ok(page(0, 1)), "reads go on");
    let beyond = read(&cluster, "b1", 3, end(2 + sent));
    assert!(matches!(beyond, Err(Refusal::Behind { .. })), "{beyond:?}");
    disk.set_capacity(None);
    loop {
        let (_, answer) = client.receive().expect("it is acknowledged by itself");
        let Message::Ack { scl, .. } = answer else { panic!("not {answer:?}") };
        if scl == end(2 + sent) {
            break;
        }
    }
    assert!(!is_full(&cluster));
    cluster.stop_node("b1");
    cluster.start_node_on("b1", disk);
    let report = cluster.report("b1").expect("restored");
    assert_eq!((report.scl, report.full), (end(2 + sent), true), "what it acknowledged is there");
    cluster.stop_node("b1");
    left.set_capacity(None);
    cluster.start_node_on("b1", std::sync::Arc::new(left));
    let report = cluster.report("b1").expect("restored");
    assert!(report.scl >= acknowledged, "it was there while the disk was full, too");
}

/// A disk on which no page file is begun while the gate is held.
#[derive(Default)]
pub struct Gated {
    disk: env::RealDisk,
    pub gate: std::sync::Mutex<()>,
    waits: std::sync::atomic::AtomicBool,
}

impl env::Disk for Gated {
    fn open(
        &self,
        path: &std::path::Path,
        mode: env::Mode,
    ) -> Result<std::sync::Arc<dyn env::File>, env::DiskError> {
        if mode == env::Mode::Create && path.extension().is_some_and(|ending| ending == "pages") {
            self.waits.store(true, std::sync::atomic::Ordering::SeqCst);
            drop(self.gate.lock().expect("no panic"));
        }
        self.disk.open(path, mode)
    }
    fn list(&self, directory: &std::path::Path) -> Result<Vec<String>, env::DiskError> {
        self.disk.list(directory)
    }
    fn rename(&self, from: &std::path::Path, to: &std::path::Path) -> Result<(), env::DiskError> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &std::path::Path) -> Result<(), env::DiskError> {
        self.disk.remove(path)
    }
    fn remove_dir(&self, path: &std::path::Path) -> Result<(), env::DiskError> {
        // Another thread than the one that flushes may drop a segment.
        drop(self.gate.lock().expect("no panic"));
        self.disk.remove_dir(path)
    }
    fn sync_dir(&self, directory: &std::path::Path) -> Result<(), env::DiskError> {
        self.disk.sync_dir(directory)
    }
    fn create_dir(&self, directory: &std::path::Path) -> Result<(), env::DiskError> {
        self.disk.create_dir(directory)
    }
    fn free_bytes(&self, path: &std::path::Path) -> Result<u64, env::DiskError> {
        self.disk.free_bytes(path)
    }
}

/// The order to forget a copy waited for a whole flush, and every acknowledgement of the node behind it.
#[test]
fn commits_do_not_wait_for_a_copy_that_is_dropped_while_files_are_written() {
    let mut cluster = Cluster::start_with(small());
    cluster.open(&all(), &first_epoch(), Span::ZERO, Lsn::ZERO);
    cluster.stop_node("a1");
    let (gate, waits) = Default::default();
    let disk = std::sync::Arc::new(Gated { disk: env::RealDisk, gate, waits });
    cluster.start_node_on("a1", disk.clone());
    let segment = SegmentId { group: GroupId(7), ..SEGMENT };
    let hold = |since| {
        let peer = |name| {
            let holder = Holder { node: id(name), since: MembershipEpoch(since) };
            Peer { holder, address: cluster.address(name).to_owned() }
        };
        let (members, joining) = (all().into_iter().map(peer).collect(), Vec::new());
        let membership = MembershipEpoch(since);
        let spec = SegmentSpec { segment, membership, members, joining, fresh: false };
        cluster.connect("a1").call(&Message::CreateSegment(spec))
    };
    hold(1).expect("held");
    let held = disk.gate.lock().expect("no panic");
    append(&cluster, "a1", &heavy_batch(1, 0, 100, Span::ZERO, 2000));
    append(&cluster, "a1", &batch(1, 100, 101, record(99).meta.span));
    let waits = || disk.waits.load(std::sync::atomic::Ordering::SeqCst).then_some(());
    wait_for("a flush is under way", waits);
    let mut control = cluster.connect("a1");
    let forget = Message::DropSegment { segment, membership: MembershipEpoch(2) };
    control.send(&forget).expect("sent");
    assert!(hold(3).is_err(), "what was held is still on the disk");
    assert_eq!(append(&cluster, "a1", &batch(1, 101, 102, record(99).meta.span)), end(101));
    drop(held);
    assert!(matches!(control.receive(), Ok((_, Message::Done))));
    hold(3).expect("held anew");
}
