//! The released public items of `env`.

use env::ErrorKind::{Eof as _, Exists as _, Failed as _, Full as _, Missing as _};
use env::Mode::{Create as _, Read as _, Write as _};
use env::Operation::{
    Allocate as _, CreateDir as _, FreeBytes as _, Length as _, List as _, Open as _, Read as _,
    Remove as _, Rename as _, Sync as _, SyncDir as _, Write as _,
};
use env::Survive::{Everything as _, Nothing as _, Outcome as _, Prefix as _, Random as _};
use env::clock::{Clock as _, ManualClock as _, RealClock as _};
use env::conformance::check_disk as _;
use env::disk::{Disk as _, DiskError as _, ErrorKind as _, File as _, Mode as _, Operation as _};
use env::mem::{MemDisk as _, SECTOR as _, Survive as _};
use env::real::RealDisk as _;
use env::recipes::{
    ASIDE as _, AT_ONCE as _, Write as _, create_dir as _, create_zeroed as _, publish as _,
    read_all as _, remove_all as _, replace as _,
};
use env::room::RoomError::{Disk as _, Short as _};
use env::room::{FULL as _, RoomError as _, free as _, require as _};
use env::{
    Clock as _, Disk as _, DiskError as _, ErrorKind as _, File as _, ManualClock as _,
    MemDisk as _, Mode as _, Operation as _, RealClock as _, RealDisk as _, Survive as _,
    clock as _, conformance as _, disk as _, mem as _, real as _, recipes as _, room as _,
};

fields!(env::DiskError: operation path offset kind detail);

members!(env::ManualClock: advance);
members!(env::MemDisk: new set_capacity set_failing sync_points freeze_at thaw is_frozen used_bytes
    crash outcomes make_unreadable files flip set_lying misdirect_next);
members!(env::RealClock: new);
