//! The released public items of `registry`.

use registry::Duty::{Draining as _, Lost as _, Serving as _};
use registry::Error::{Foreign as _, Refused as _, Unreachable as _};
use registry::InstanceRole::{Replica as _, Writer as _};
use registry::Order::{Retire as _, TakeOver as _};
use registry::ProblemCode::{
    Changed as _, Deleted as _, Fenced as _, InUse as _, Internal as _, Invalid as _,
    Mismatch as _, NotFound as _, NotLeader as _, NotReady as _, OlderDisk as _, TooFewNodes as _,
};
use registry::text::list::{deserialize as _, serialize as _};
use registry::text::optional::{deserialize as _, serialize as _};
use registry::text::{deserialize as _, list as _, optional as _, serialize as _};
use registry::{
    AddGroup as _, CheckProgress as _, CheckWish as _, CheckedLog as _, CheckedSegment as _,
    Client as _, ControlStatus as _, CreateVolume as _, CrippledGroup as _, DeleteVolume as _,
    Duty as _, Endpoints as _, Error as _, Filled as _, GroupAdded as _, GroupInfo as _,
    HeartbeatAnswer as _, Holder as _, InstanceHeartbeat as _, InstanceInfo as _,
    InstanceRole as _, Joining as _, LimitVolume as _, Member as _, NodeInfo as _,
    NodeRegistered as _, NodeRegistration as _, NodeSeen as _, NotLeader as _, OpenVolume as _,
    Order as _, Problem as _, ProblemCode as _, Rescue as _, Rescued as _, SegmentDamage as _,
    SegmentPlace as _, SegmentUse as _, ServerAt as _, SetDuty as _, SwitchBegun as _,
    SwitchOver as _, Topology as _, VolumeInfo as _, VolumeUse as _, WriterHeard as _,
    WriterReady as _, WriterSeen as _, first_members as _, text as _,
};

fields!(registry::AddGroup: epoch expected_geometry);
fields!(registry::CheckProgress: id done failed bytes_planned bytes_checked segments log damage
    log_damage);
fields!(registry::CheckWish: volume group);
fields!(registry::CheckedLog: files units bytes damaged);
fields!(registry::CheckedSegment: volume group files blocks bytes damaged);
fields!(registry::ControlStatus: cluster pid nodes volumes instances);
fields!(registry::CreateVolume: name group_bytes limit_bytes);
fields!(registry::CrippledGroup: group membership_epoch survivors);
fields!(registry::DeleteVolume: force);
fields!(registry::Endpoints: number epoch settled writer replicas);
fields!(registry::Filled: group membership_epoch node);
fields!(registry::GroupAdded: geometry_epoch group);
fields!(registry::GroupInfo: id membership_epoch members joining);
fields!(registry::HeartbeatAnswer: epoch geometry_epoch news hold writer order);
fields!(registry::Holder: node seen_ms_ago segments);
fields!(registry::InstanceHeartbeat: name role az volume epoch timeline state endpoint relay http
    pid daemon_pid data_dir vcl vdl low_water_mark replay_lsn reads_from lag_ms
    shipped_bytes_per_copy live_bytes filled seen unanswered tier wait_ms);
fields!(registry::InstanceInfo: heartbeat seen_ms_ago);
fields!(registry::Joining: place member);
fields!(registry::LimitVolume: limit_bytes);
fields!(registry::Member: node az address incarnation since);
fields!(registry::NodeInfo: name az address http incarnation pid seen_ms_ago duty segments filling
    suspect_ms disk_full);
fields!(registry::NodeRegistered: cluster news segments deleted);
fields!(registry::NodeRegistration: name az address http incarnation cluster pid log_life holds
    disk_full news writers listens);
fields!(registry::NodeSeen: node heard_ms_ago suspect_ms);
fields!(registry::NotLeader: problem leader);
fields!(registry::OpenVolume: instance expected_epoch);
fields!(registry::Problem: code message);
fields!(registry::Rescue: epoch groups);
fields!(registry::Rescued: places);
fields!(registry::SegmentDamage: volume group places lost why);
fields!(registry::SegmentPlace: volume group membership_epoch members joining fresh);
fields!(registry::SegmentUse: volume group file_bytes log_bytes full);
fields!(registry::ServerAt: name address ready lag_ms);
fields!(registry::SetDuty: duty);
fields!(registry::SwitchBegun: from to epoch);
fields!(registry::SwitchOver: target);
fields!(registry::Topology: cluster nodes);
fields!(registry::VolumeInfo: cluster id name epoch timeline geometry_epoch group_bytes limit_bytes
    initialized writer next_writer groups);
fields!(registry::VolumeUse: volume name deleted live_bytes holders);
fields!(registry::WriterHeard: volume epoch heard_ms_ago connected);
fields!(registry::WriterReady: epoch timeline);
fields!(registry::WriterSeen: endpoint relay epoch state low_water_mark);

members!(registry::Client: new address leader register_node set_duty rescue topology create_volume
    volumes volume endpoints volume_use delete_volume limit_volume open_volume switch_over
    writer_ready set_timeline add_group heartbeat attach status begin_check check_progress);
members!(registry::Error: is_temporary is_fenced code);
members!(registry::GroupInfo: holders);
members!(registry::InstanceHeartbeat: first);
members!(registry::NodeInfo: ailment);
