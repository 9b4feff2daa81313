//! The released public items of `types`.

use types::{
    Az as _, BATCH_BYTES_MAX as _, COPIES as _, ClusterId as _, Engine as _, EngineError as _,
    Epoch as _, EpochStart as _, FRAME_BYTES_MAX as _, GROUP_BYTES_DEFAULT as _,
    GROUP_BYTES_MIN as _, GeometryEpoch as _, GroupId as _, History as _, Holder as _,
    Incarnation as _, Lsn as _, LsnParseError as _, MemberIndex as _, Members as _,
    MembershipEpoch as _, NameError as _, NodeId as _, PAGE_BYTES_MAX as _, PageKey as _,
    Place as _, READ_QUORUM as _, REPLICA_BEHIND_BYTES_MAX as _, SegmentId as _, Span as _,
    Timeline as _, VolumeId as _, WRITE_QUORUM as _, WRITER_LEAD_BYTES_MAX as _, ZONES as _,
};

fields!(types::EngineError: key span what);
fields!(types::EpochStart: epoch begins timeline);
fields!(types::Holder: node since);
fields!(types::Place: present joining);
fields!(types::SegmentId: volume group);
fields!(types::Span: start end);

members!(types::History: new entries last_epoch is_live with);
members!(types::Lsn: plus bytes_since aligned ZERO MAX);
members!(types::MemberIndex: new index all);
members!(types::Members: new first places present holders);
members!(types::NodeId: as_str);
members!(types::PageKey: SIZE MIN MAX);
members!(types::Place: holders);
members!(types::Span: ZERO);
