//! The released public items of `segstore`.

use segstore::Chain::{Batches as _, Forgotten as _};
use segstore::StoreError::{
    Damaged as _, Disk as _, Engine as _, Foreign as _, Forgotten as _, Full as _, Invalid as _,
    NoSegment as _, Outdated as _, Poisoned as _,
};
use segstore::damage::{Damage as _, DamagedSegment as _};
use segstore::entry::{HeldPart as _, LogEntry as _, SegmentState as _};
use segstore::error::StoreError as _;
use segstore::hydrate::{Export as _, Hold as _, Install as _, Want as _};
use segstore::identity::{FORMAT as _, Identity as _};
use segstore::mend::Mend as _;
use segstore::options::Options as _;
use segstore::scrub::{Scrub as _, ScrubbedLog as _, ScrubbedSegment as _};
use segstore::stats::{Stats as _, Usage as _};
use segstore::store::{Chain as _, RestoredSegment as _, ScanPage as _, Store as _};
use segstore::{
    Chain as _, Damage as _, DamagedSegment as _, Export as _, HeldPart as _, Hold as _,
    Identity as _, Install as _, LogEntry as _, Mend as _, Options as _, RestoredSegment as _,
    ScanPage as _, Scrub as _, ScrubbedLog as _, ScrubbedSegment as _, SegmentState as _,
    Stats as _, Store as _, StoreError as _, Usage as _, Want as _, damage as _, entry as _,
    error as _, hydrate as _, identity as _, mend as _, options as _, scrub as _, stats as _,
    store as _,
};

fields!(segstore::Damage: segments log);
fields!(segstore::DamagedSegment: segment places lost why);
fields!(segstore::Export: manifest history);
fields!(segstore::Identity: cluster node incarnation);
fields!(segstore::Options: log_file_bytes log_retain_bytes flush_bytes flush_total_bytes fold_parts
    block_bytes base_bytes_min merge_step_bytes reserve_bytes);
fields!(segstore::RestoredSegment: spec state flushed held damage);
fields!(segstore::Scrub: segments log bytes_planned bytes_checked);
fields!(segstore::ScrubbedLog: files units bytes damaged);
fields!(segstore::ScrubbedSegment: segment files blocks bytes damaged);
fields!(segstore::Stats: log_writes log_bytes_written log_bytes unflushed_bytes files file_bytes
    images deltas flushes flushed_bytes merges merged_bytes cold_parts_max engine_errors damaged
    damage_found damage_mended mends);
fields!(segstore::Usage: segment file_bytes log_bytes);
fields!(segstore::Want: file offset length);

members!(segstore::Export: read);
members!(segstore::Identity: load);
members!(segstore::Install: flushed want supply);
members!(segstore::Mend: segment read_point want supply);
members!(segstore::Store: export hold begin_install abandon_install finish_install create open
    life_found life add_segment drop_segment note_commit append advance read_page read_version scan
    read_chain background is_behind is_severed flush_segment begin_scrub scrub verify damage
    begin_mend finish_mend abandon_mend spec stats usage poisoned);
members!(segstore::StoreError: is_full refusal);
