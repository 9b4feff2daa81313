//! The released public items of `verify`.

use verify::Place::{Block as _, Map as _, Slru as _};
use verify::VerifyError::{
    AnotherCluster as _, BackupLabel as _, BeginsLate as _, ControlFile as _, Damaged as _,
    Io as _, MissingSegment as _, NoSegments as _, NotASegment as _, Record as _, Timelines as _,
};
use verify::compare::{Page as _, hints as _, maps as _, pages as _};
use verify::data_directory::DataDirectory as _;
use verify::replay::Before::{Absent as _, Known as _, Unknown as _};
use verify::replay::ReplayError::{Images as _, Record as _};
use verify::replay::{Before as _, Images as _, NoImages as _, Replay as _, ReplayError as _};
use verify::table::text as _;
use verify::tally::{
    Finding as _, Kind as _, Place as _, Tallies as _, Tally as _, kind_name as _,
};
use verify::wal_directory::{Wal as _, WalDirectory as _};
use verify::{
    DataDirectory as _, Finding as _, Images as _, NoImages as _, Place as _, Replay as _,
    Tally as _, VerifyError as _, Wal as _, WalDirectory as _, compare as _, data_directory as _,
    replay as _, run as _, start_of as _, step as _, table as _, tally as _, wal_directory as _,
};

fields!(verify::Finding: span kind page lines);
fields!(verify::Tally: pages compared different restored confirmed unknown ahead without_image);
fields!(verify::tally::Tallies: records pages);

members!(verify::DataDirectory: open path control redo_start read);
members!(verify::Tally: plus);
members!(verify::Wal: next position end refuse);
members!(verify::WalDirectory: open system_id first path records);
members!(verify::tally::Tallies: of total);
