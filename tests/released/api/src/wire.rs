//! The released public items of `wire`.

use wire::Change::{Apply as _, Delete as _, Put as _};
use wire::Frame::{Hello as _, Message as _, Refusal as _, Welcome as _};
use wire::Message::{
    Ack as _, Adopt as _, Append as _, AskFile as _, AskManifest as _, AskReport as _,
    AskStanding as _, AskTail as _, Chunk as _, CreateSegment as _, Done as _, DropSegment as _,
    Entries as _, Fill as _, ListSegments as _, Manifest as _, Pages as _, Pull as _,
    ReadPages as _, ReadVersions as _, Refused as _, Report as _, Scan as _, Seal as _,
    Segments as _, Tail as _, Versions as _,
};
use wire::PageAnswer::{Absent as _, Failed as _, Page as _};
use wire::Refusal::{
    Behind as _, Cluster as _, Damaged as _, Deleted as _, Fenced as _, Forgotten as _,
    Hydrating as _, Malformed as _, NoSegment as _, NotAdopted as _, Poisoned as _, Version as _,
};
use wire::Speaker::{Control as _, Instance as _, Node as _};
use wire::WireError::{
    Checksum as _, Invalid as _, Limit as _, Magic as _, Short as _, Trailing as _, Unknown as _,
    Version as _,
};
use wire::batch::{Batch as _, BatchHeader as _, Change as _, Part as _, PartMeta as _};
use wire::frame::{
    Decoder as _, Frame as _, HANDSHAKE_BYTES_MAX as _, HEADER_SIZE as _, append_header as _,
    encode as _, encode_hello as _, encode_refusal as _, encode_welcome as _,
};
use wire::message::{
    Hello as _, Message as _, PROTOCOL_VERSION as _, PageAnswer as _, Peer as _, Refusal as _,
    SegmentReport as _, SegmentSpec as _, Speaker as _, Welcome as _,
};
use wire::{
    Batch as _, BatchHeader as _, CHANGES_MAX as _, Change as _, Decoder as _, Frame as _,
    Hello as _, Message as _, PARTS_MAX as _, PROTOCOL_VERSION as _, PageAnswer as _, Part as _,
    PartMeta as _, Peer as _, Refusal as _, SegmentReport as _, SegmentSpec as _, Speaker as _,
    TEXT_BYTES_MAX as _, Welcome as _, WireError as _, batch as _, frame as _, message as _,
};

fields!(wire::Batch: header parts);
fields!(wire::BatchHeader: segment epoch membership base last vdl low_water watermark);
fields!(wire::Hello: version cluster from az);
fields!(wire::Part: meta changes body);
fields!(wire::PartMeta: span prev shared);
fields!(wire::Peer: holder address);
fields!(wire::SegmentReport: scl sealed history vdl low_water watermark membership since full);
fields!(wire::SegmentSpec: segment membership members joining fresh);
fields!(wire::Welcome: node incarnation az);

members!(wire::Batch: encode decode);
members!(wire::BatchHeader: peek SIZE);
members!(wire::Decoder: new established feed wanted next);
members!(wire::Message: kind);
members!(wire::Part: bytes_estimate);
members!(wire::SegmentSpec: group holders since);
