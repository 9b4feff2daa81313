//! Fixed work for `cargo xtask instructions`: `miss miss TIMES` prints the misses in one round.
//!
//! A process asks a full cache for single pages, which the daemon gets from a node over loopback. That node answers
//! with one fixed page; `segstore` counts a real one's work.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use compute::cache::{
    CacheStats, Claimants, FetchError, Filler, Route, Server, StorageReader, VolumeView,
};
use link::Party;
use pgwal::keys::{Fork, Rel};
use seam::{BLOCKS_PER_SEGMENT, Board, Instance, Map, Mode, SegmentName, bypass, socket};
use types::{ClusterId, GroupId, Incarnation, Lsn, NodeId, VolumeId};
use wire::{Decoder, Frame, Message, PageAnswer, Speaker, Welcome, frame};

const MISSES: u32 = 1000;
static PAGE: [u8; 8192] = [7; 8192];
const NAME: SegmentName =
    SegmentName { tablespace: 1663, database: 5, relation: 16384, fork: 0, segment: 0 };

struct View(NodeId, String);

impl VolumeView for View {
    fn volume(&self) -> VolumeId {
        VolumeId(1)
    }

    fn group_of(&self, _: Rel, _: Fork, _: u32) -> Result<Option<GroupId>, FetchError> {
        Ok(Some(GroupId(0)))
    }

    fn route(&self, _: GroupId) -> Route {
        let readers = vec![(self.0, self.1.clone())];
        Route { read_point: Lsn(8), complete_to: Lsn(8), readers, suspects: Vec::new() }
    }
}

fn serve(node: NodeId, mut stream: TcpStream) {
    let pages = Message::Pages(vec![PageAnswer::Page { version: Lsn(8), bytes: PAGE[..].into() }]);
    let (mut decoder, mut bytes) = (Decoder::new(), [0; 512]);
    while let Ok(count @ 1..) = stream.read(&mut bytes) {
        decoder.feed(&bytes[..count]);
        while let Some(frame) = decoder.next().expect("well formed") {
            let answer = match frame {
                Frame::Message { request, .. } => frame::encode(request, &pages),
                _ => frame::encode_welcome(&Welcome { node, incarnation: Incarnation(1), az: 0 }),
            };
            stream.write_all(&answer).expect("sent");
        }
    }
}

fn storage(stats: Arc<CacheStats>) -> StorageReader {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let node = "a1".parse().expect("a name");
    let view = View(node, listener.local_addr().expect("bound").to_string());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve(node, stream));
        }
    });
    let party = Party {
        cluster: ClusterId(1),
        from: Speaker::Control,
        az: None,
        az_latency: Duration::ZERO,
    };
    StorageReader::new(party, Arc::new(view), stats)
}

fn main() {
    let times = std::env::args().nth(2).and_then(|times| times.parse::<u32>().ok());
    let root = tempfile::tempdir().expect("a directory");
    for directory in ["shm/maps", "pgdata/base/5"] {
        fs::create_dir_all(root.path().join(directory)).expect("created");
    }
    let instance = Instance::new(root.path().as_os_str().as_encoded_bytes(), None).expect("short");
    let board = Board::create(&instance, Mode::Write, 16 << 20).expect("a board");
    Map::create_absent(&instance, &NAME, BLOCKS_PER_SEGMENT).expect("a map");
    File::create(instance.data(&NAME).as_str()).expect("a file");
    let stats = Arc::<CacheStats>::default();
    let reader = Arc::new(storage(Arc::clone(&stats)));
    let filler = Filler::new(Claimants::new(board, instance), Arc::clone(&reader) as _, stats);
    let _server =
        Server::start_with_loops(instance, board, (filler, Some(reader)), Box::new(|_| 0))
            .expect("started");
    let socket = socket::connect(&instance).expect("connected");
    let (mut channel, mut page) = (None, [0; 8192]);
    for at in 0..MISSES * times.expect("usage: miss miss TIMES") {
        let block = at.wrapping_mul(7_919) % BLOCKS_PER_SEGMENT;
        let errno = bypass::ask_for_page(socket, &mut channel, (&NAME, block), &mut page);
        assert_eq!(errno, Ok(bypass::PAGE_FOLLOWS));
    }
    assert_eq!(page, PAGE);
    println!("{MISSES}");
}
