//! The released public items of `seam`.

use seam::BoardError::{Foreign as _, System as _};
use seam::FileKind::{
    Database as _, LockFile as _, Other as _, Relation as _, Settings as _, Wal as _,
};
use seam::Flush::{Durable as _, Fenced as _};
use seam::Mode::{Follow as _, Write as _};
use seam::NoRoom::{Cache as _, Volume as _};
use seam::Request::{
    Directory as _, Fetch as _, Hello as _, NewDirectory as _, Prefetch as _, Restore as _,
    Settings as _,
};
use seam::access::{
    BLOCKS_AT_ONCE as _, Extent as _, discard as _, read_present as _, write_claimed as _,
};
use seam::board::{
    Board as _, BoardError as _, Flush as _, Mode as _, NoRoom as _, SLOTS as _, SharedBoard as _,
};
use seam::instance::{Instance as _, PathText as _};
use seam::map::{BLOCK_BYTES as _, BLOCKS_PER_SEGMENT as _, Map as _, State as _};
use seam::name::{
    DEFAULT_TABLESPACE as _, FileKind as _, GLOBAL_TABLESPACE as _, SegmentName as _,
    TABLESPACE_DIRECTORY as _, classify as _,
};
use seam::request::{Reply as _, Request as _};
use seam::slot::{Claimant as _, Slot as _, sweep as _};
use seam::socket::{connect as _, listen as _, receive as _, send as _};
use seam::sys::{
    Mapping as _, allocate as _, check as _, close as _, errno as _, file_bytes as _,
    futex_wait as _, futex_wake_all as _, give_to_owner_of as _, identity as _, link as _,
    move_high as _, open as _, own_pid as _, process_started as _, read as _, rename as _,
    resize as _, set_errno as _, sleep as _, unlink as _, uptime as _, write as _,
};
use seam::{
    BLOCK_BYTES as _, BLOCKS_PER_SEGMENT as _, Board as _, BoardError as _, Claimant as _,
    FileKind as _, Flush as _, Instance as _, Map as _, Mode as _, NoRoom as _, PathText as _,
    Reply as _, Request as _, SegmentName as _, SharedBoard as _, State as _, access as _,
    board as _, classify as _, instance as _, map as _, name as _, request as _, slot as _,
    socket as _, sys as _,
};

fields!(seam::Reply: errno generation);
fields!(seam::SegmentName: tablespace database relation fork segment);
fields!(seam::access::Extent: offset bytes);

members!(seam::Board: create open take_over generation set_mode begin_writing mode wal_writes
    wal_end requested flushed set_flushed prepare_sleep awake fence let_answer set_no_room
    grown_blocks postmaster_pid note_replayed replayed note_under_way under_way set_postmaster_pid
    wal_segment_bytes is_fenced may_answer no_room count_grown wal_written);
members!(seam::Claimant: enter at index leave publish retire undo_if_dead);
members!(seam::Instance: new pgdata shm adopt board maps map data tablespaces tablespace socket wake
    VARIABLE PGDATA_VARIABLE);
members!(seam::Map: open for_new_file create_absent remove into_raw from_raw make_room is_untouched
    state look look_again wait_unclaimed claim_write claim_discard claim_fill claim_evict
    make_absent release_present release_unchanged release_cleared clear_written clear_referenced);
members!(seam::PathText: new push push_number as_bytes as_c_str as_str);
members!(seam::Reply: encode decode SIZE);
members!(seam::Request: encode decode SIZE);
members!(seam::SegmentName: data_path map_name from_map_name first_block);
members!(seam::State: is_absent is_referenced is_written is_claimed is_being_written held_until
    same_absence);
members!(seam::access::Extent: first count piece);
members!(seam::sys::Mapping: shared make_room from_parts start bytes);
