//! The released public items of `protocol`.

use protocol::Command::Send as _;
use protocol::Event::{
    Reachable as _, Refused as _, Report as _, Tail as _, Tick as _, Unreachable as _,
};
use protocol::Input::{
    Adopt as _, Append as _, AskReport as _, AskTail as _, Filled as _, Hydrated as _,
    Hydrating as _, Members as _, NotHydrated as _, PeerRefused as _, Persisted as _, Pull as _,
    Seal as _, Tick as _,
};
use protocol::LogEntry::{Batch as _, State as _};
use protocol::Output::{Ask as _, Hydrate as _, Persist as _, Read as _, Reply as _};
use protocol::RecoveryError::{Contradiction as _, Fenced as _, UnknownGroup as _};
use protocol::Timelines::{KeepOr as _, NextAfterOr as _};
use protocol::WriterState::{Fenced as _, Running as _};
use protocol::chain::{Chain as _, HeldPart as _};
use protocol::recovery::{
    Command as _, Crippled as _, Event as _, GroupMembers as _, Opened as _, Recovery as _,
    RecoveryError as _, Timelines as _,
};
use protocol::rules::{Rules as _, Sound as _};
use protocol::segment::{
    Asker as _, Input as _, LogEntry as _, Output as _, Segment as _, SegmentState as _,
};
use protocol::writer::{
    BATCH_BYTES_TARGET as _, GroupSetup as _, Held as _, KEPT_BYTES_ALL_MAX as _,
    KEPT_BYTES_MAX as _, Record as _, Writer as _, WriterState as _,
};
use protocol::{
    Asker as _, Chain as _, Command as _, Crippled as _, Event as _, GroupMembers as _,
    GroupSetup as _, Held as _, HeldPart as _, Input as _, LogEntry as _, Opened as _, Output as _,
    Record as _, Recovery as _, RecoveryError as _, Rules as _, Segment as _, SegmentState as _,
    Sound as _, Timelines as _, Writer as _, WriterState as _, chain as _, recovery as _,
    rules as _, segment as _, writer as _,
};

fields!(protocol::Crippled: group membership survivors);
fields!(protocol::GroupSetup: group membership members tail);
fields!(protocol::Held: scl since full);
fields!(protocol::HeldPart: epoch base meta);
fields!(protocol::Opened: volume vdl history tails watermark low_water reports);
fields!(protocol::Record: span prev parts);
fields!(protocol::SegmentState: sealed history membership vdl low_water watermark full);

members!(protocol::Chain: new scl loose holds missing settle raise_floor void reach invariants);
members!(protocol::Event: of);
members!(protocol::HeldPart: of);
members!(protocol::Opened: epoch timeline adopt_message);
