//! Misses and heartbeats do not wait for the shipping thread (rule D323).

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use daemon::{ComputeConfig, HangDetector};
use link::Party;
use pgwal::keys::{Fork, Rel};
use registry::{InstanceHeartbeat, InstanceRole};
use seam::{Board, Instance, Mode};
use types::{ClusterId, Epoch, GroupId, Incarnation, Lsn, NodeId, Timeline, VolumeId};
use volume::{GroupView, Positions};
use wire::{Decoder, Frame, Message, PageAnswer, Speaker, Welcome, frame};

use crate::cache::StorageReader;
use crate::cache::source::{Log as _, PageSource as _};
use crate::cache::writer::WriterLog;
use crate::catalog::Catalog;
use crate::catalog::changes::Draft;
use crate::ingest::split::Router;
use crate::ingest::state::Shared;
use crate::ingest::xids::Xids;
use crate::server::process::ServerConfig;
use crate::writer::maintenance::{Account, Notes, Tender};

const REL: Rel = Rel { tablespace: 1663, database: 5, relation: 16_384 };
const PAGE: &[u8] = &[7; 8192];
const PATIENCE: Duration = Duration::from_secs(30);

fn name() -> NodeId {
    "a1".parse().expect("a name")
}

/// Has `serve` take one connection, and returns its address.
fn listen(serve: impl FnOnce(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || serve(listener.accept().expect("a connection").0));
    address
}

fn serve_pages(mut stream: TcpStream) {
    let pages = Message::Pages(vec![PageAnswer::Page { version: Lsn(8), bytes: PAGE.into() }]);
    let (mut decoder, mut bytes) = (Decoder::new(), [0; 512]);
    while let Ok(count @ 1..) = stream.read(&mut bytes) {
        decoder.feed(&bytes[..count]);
        while let Some(frame) = decoder.next().expect("well formed") {
            let answer = match frame {
                Frame::Message { request, .. } => frame::encode(request, &pages),
                _ => frame::encode_welcome(&Welcome {
                    node: name(),
                    incarnation: Incarnation(1),
                    az: 0,
                }),
            };
            stream.write_all(&answer).expect("sent");
        }
    }
}

fn read_heartbeat(stream: TcpStream) -> InstanceHeartbeat {
    let mut request = BufReader::new(stream);
    request.by_ref().lines().map_while(Result::ok).find(String::is_empty).expect("a request");
    let mut bodies = serde_json::Deserializer::from_reader(request).into_iter();
    bodies.next().expect("a body").expect("a heartbeat")
}

fn tender(shared: &Arc<Shared>, dir: &std::path::Path, control: &str) -> Tender {
    std::fs::create_dir(dir.join("shm")).expect("created");
    let instance = Instance::new(dir.as_os_str().as_encoded_bytes(), None).expect("short");
    let config = ComputeConfig {
        name: name(),
        role: InstanceRole::Writer,
        tier: 0,
        dir: dir.to_owned(),
        control: control.to_owned(),
        volume: "main".to_owned(),
        group_bytes: None,
        port: 0,
        listen: "127.0.0.1".to_owned(),
        relay: String::new(),
        hba: None,
        pg_bin: dir.to_owned(),
        shim: dir.to_owned(),
        cache_size: 0,
        cache_limit: 0,
        az: None,
        az_latency: Duration::ZERO,
        http: String::new(),
        settings: Vec::new(),
        ignore_alter_system: false,
        evict_everything: false,
    };
    let (pg_bin, listen) = (config.pg_bin.clone(), config.listen.clone());
    let poll = mio::Poll::new().expect("a poll");
    let account = Account { state: "ready", pid: None, http: None, relay: String::new() };
    let vitals = Mutex::new(HangDetector::new(Instant::now()));
    Tender {
        config,
        server: ServerConfig { pg_bin, shim: None, instance: dir.to_owned(), listen, port: 0 },
        control: registry::Client::new(control),
        shared: Arc::clone(shared),
        timeline: Timeline(1),
        geometry_epoch: 0.into(),
        news: 0.into(),
        memberships: Mutex::default(),
        orders: channel().0,
        waker: Arc::new(mio::Waker::new(poll.registry(), mio::Token(0)).expect("a waker")),
        account: Arc::new(Mutex::new(account)),
        board: Board::create(&instance, Mode::Write, 16 << 20).expect("a board"),
        fenced: Arc::default(),
        notes: Arc::new(Notes { vitals, retire: false.into() }),
        stop: Arc::default(),
        leave: Arc::default(),
    }
}

#[test]
fn a_miss_and_a_heartbeat_are_answered_while_the_router_is_locked() {
    let view = GroupView { tail: Lsn(8), members: vec![(name(), Lsn(8))] };
    let positions = Positions { groups: [(GroupId(0), view)].into(), ..Positions::default() };
    let router = Router::new(Catalog::new(1 << 30, [GroupId(0)]), Xids::new(700), false);
    let shared = Arc::new(Shared::new(VolumeId(1), Epoch(1), router, positions));
    shared.set_address(name(), &listen(serve_pages));
    shared.router_mut().catalog.touch(&mut Draft::new(), REL, Fork::Main, 2);
    let (heard, heartbeats) = channel();
    let control = listen(move |stream| heard.send(read_heartbeat(stream)).expect("awaited"));
    let dir = tempfile::tempdir().expect("a directory");
    let tender = tender(&shared, dir.path(), &control);
    let log = WriterLog::new(Arc::clone(&shared), tender.server.clone());
    let party = Party {
        cluster: ClusterId(1),
        from: Speaker::Control,
        az: None,
        az_latency: Duration::ZERO,
    };
    let storage = StorageReader::new(party, Arc::clone(&shared) as _, Arc::default());

    let _locked = shared.router_mut();
    std::thread::spawn(move || daemon::maintenance::heartbeat(&tender));
    let (answer, answers) = channel();
    std::thread::spawn(move || {
        // A miss also needs the ended transactions, and may wait for the evictor's look at a running one.
        let asked = (log.ended().is_some(), log.has_surely_stopped(700));
        answer.send((storage.pages(REL, Fork::Main, &[2]).expect("read"), asked))
    });
    let heartbeat = heartbeats.recv_timeout(PATIENCE).expect("a heartbeat is sent");
    assert_eq!(heartbeat.live_bytes, Some(3 * 8192));
    let answer = answers.recv_timeout(PATIENCE).expect("a miss is answered");
    assert_eq!(answer, (vec![Some(PAGE.into())], (true, false)));
}
