//! The released public items of `pgwal`.

use pgwal::Waiting::{Empty as _, Record as _, Zeros as _};
use pgwal::WalError::{
    CustomManager as _, Gap as _, Malformed as _, Page as _, Record as _, Unknown as _,
};
use pgwal::build::{
    BuildError as _, Draft as _, Segment as _, SegmentBuilder as _, opening_segments as _,
    shutdown_checkpoint as _,
};
use pgwal::checkpoint::CheckPoint as _;
use pgwal::control_file::ControlFileError::{Checksum as _, Short as _, State as _, Version as _};
use pgwal::control_file::DbState::{
    InArchiveRecovery as _, InCrashRecovery as _, InProduction as _, ShutDown as _,
    ShutDownInRecovery as _, ShuttingDown as _, Startup as _,
};
use pgwal::control_file::{
    CONTROL_VERSION as _, ControlFileError as _, DbState as _, FILE_SIZE as _,
};
use pgwal::decode::{Decoder as _, Waiting as _};
use pgwal::error::PageProblem::{
    Address as _, Flags as _, Magic as _, PageSize as _, Remaining as _, SegmentSize as _,
    SystemId as _, Timeline as _,
};
use pgwal::error::RecordProblem::{
    Checksum as _, Content as _, Length as _, Position as _, Prev as _,
};
use pgwal::error::{PageProblem as _, RecordProblem as _, WalError as _};
use pgwal::fsm::{SLOTS_PER_PAGE as _, truncated as _};
use pgwal::image::ImageError as _;
use pgwal::keys::Fork::{Fsm as _, Init as _, Main as _, Vm as _};
use pgwal::keys::Key::{
    Block as _, Copying as _, Database as _, Extent as _, File as _, RelMap as _, RelSize as _,
    Slru as _, State as _, Tablespace as _, TwoPhase as _,
};
use pgwal::keys::Kind::{
    Block as _, Copying as _, Database as _, Extent as _, File as _, RelMap as _, RelSize as _,
    Slru as _, State as _, Tablespace as _, TwoPhase as _,
};
use pgwal::keys::Slru::{CommitTs as _, MultiMembers as _, MultiOffsets as _, Xact as _};
use pgwal::keys::{
    Fork as _, Key as _, Kind as _, Rel as _, Slru as _, catalog_range as _, database_range as _,
    fork_range as _, relation_range as _,
};
use pgwal::layout::block::{
    FORK_MASK as _, HAS_DATA as _, HAS_IMAGE as _, IMAGE_APPLY as _, IMAGE_COMPRESSED as _,
    IMAGE_HAS_HOLE as _, IMAGE_LZ4 as _, IMAGE_PGLZ as _, IMAGE_ZSTD as _, SAME_REL as _,
    WILL_INIT as _,
};
use pgwal::layout::op::brin::{
    ALL as _, CREATE_INDEX as _, DESUMMARIZE as _, INSERT as _, REVMAP_EXTEND as _,
    SAMEPAGE_UPDATE as _, UPDATE as _,
};
use pgwal::layout::op::brin_flags::{INIT_PAGE as _, OP_MASK as _};
use pgwal::layout::op::btree::{
    ALL as _, DEDUP as _, DELETE as _, INSERT_LEAF as _, INSERT_META as _, INSERT_POST as _,
    INSERT_UPPER as _, MARK_PAGE_HALFDEAD as _, META_CLEANUP as _, NEWROOT as _, REUSE_PAGE as _,
    SPLIT_L as _, SPLIT_R as _, UNLINK_PAGE as _, UNLINK_PAGE_META as _, VACUUM as _,
};
use pgwal::layout::op::clog::{ALL as _, TRUNCATE as _, ZEROPAGE as _};
use pgwal::layout::op::commit_ts::{ALL as _, TRUNCATE as _, ZEROPAGE as _};
use pgwal::layout::op::dbase::{ALL as _, CREATE_FILE_COPY as _, CREATE_WAL_LOG as _, DROP as _};
use pgwal::layout::op::generic::{ALL as _, DELTA as _};
use pgwal::layout::op::gin::{
    ALL as _, CREATE_PTREE as _, DELETE_LISTPAGE as _, DELETE_PAGE as _, INSERT as _,
    INSERT_LISTPAGE as _, SPLIT as _, UPDATE_META_PAGE as _, VACUUM_DATA_LEAF_PAGE as _,
    VACUUM_PAGE as _,
};
use pgwal::layout::op::gist::{
    ALL as _, ASSIGN_LSN as _, DELETE as _, PAGE_DELETE as _, PAGE_REUSE as _, PAGE_SPLIT as _,
    PAGE_UPDATE as _,
};
use pgwal::layout::op::hash::{
    ADD_OVFL_PAGE as _, ALL as _, DELETE as _, INIT_BITMAP_PAGE as _, INIT_META_PAGE as _,
    INSERT as _, MOVE_PAGE_CONTENTS as _, SPLIT_ALLOCATE_PAGE as _, SPLIT_CLEANUP as _,
    SPLIT_COMPLETE as _, SPLIT_PAGE as _, SQUEEZE_PAGE as _, UPDATE_META_PAGE as _,
    VACUUM_ONE_PAGE as _,
};
use pgwal::layout::op::heap::{
    ALL as _, CONFIRM as _, DELETE as _, HOT_UPDATE as _, INPLACE as _, INSERT as _, LOCK as _,
    TRUNCATE as _, UPDATE as _,
};
use pgwal::layout::op::heap_flags::{
    DELETE_ALL_VISIBLE_CLEARED as _, INIT_PAGE as _, INSERT_ALL_FROZEN_SET as _,
    INSERT_ALL_VISIBLE_CLEARED as _, LOCK_ALL_FROZEN_CLEARED as _, OP_MASK as _,
    UPDATE_NEW_ALL_VISIBLE_CLEARED as _, UPDATE_OLD_ALL_VISIBLE_CLEARED as _,
};
use pgwal::layout::op::heap2::{
    ALL as _, FREEZE_PAGE as _, LOCK_UPDATED as _, MULTI_INSERT as _, NEW_CID as _, PRUNE as _,
    REWRITE as _, VACUUM as _, VISIBLE as _,
};
use pgwal::layout::op::logicalmsg::{ALL as _, MESSAGE as _};
use pgwal::layout::op::multixact::{
    ALL as _, CREATE_ID as _, TRUNCATE_ID as _, ZERO_MEM_PAGE as _, ZERO_OFF_PAGE as _,
};
use pgwal::layout::op::relmap::{ALL as _, UPDATE as _};
use pgwal::layout::op::replorigin::{ALL as _, DROP as _, SET as _};
use pgwal::layout::op::rm::{
    BRIN as _, BTREE as _, CLOG as _, COMMIT_TS as _, DBASE as _, GENERIC as _, GIN as _,
    GIST as _, HASH as _, HEAP as _, HEAP2 as _, LOGICALMSG as _, MULTIXACT as _, RELMAP as _,
    REPLORIGIN as _, SEQ as _, SMGR as _, SPGIST as _, STANDBY as _, TBLSPC as _, XACT as _,
    XLOG as _,
};
use pgwal::layout::op::seq::{ALL as _, LOG as _};
use pgwal::layout::op::smgr::{ALL as _, CREATE as _, TRUNCATE as _};
use pgwal::layout::op::smgr_flags::{FSM as _, HEAP as _, VM as _};
use pgwal::layout::op::spgist::{
    ADD_LEAF as _, ADD_NODE as _, ALL as _, MOVE_LEAFS as _, PICKSPLIT as _, SPLIT_TUPLE as _,
    VACUUM_LEAF as _, VACUUM_REDIRECT as _, VACUUM_ROOT as _,
};
use pgwal::layout::op::standby::{ALL as _, INVALIDATIONS as _, LOCK as _, RUNNING_XACTS as _};
use pgwal::layout::op::tblspc::{ALL as _, CREATE as _, DROP as _};
use pgwal::layout::op::xact::{
    ABORT as _, ABORT_PREPARED as _, ALL as _, ASSIGNMENT as _, COMMIT as _, COMMIT_PREPARED as _,
    INVALIDATIONS as _, PREPARE as _,
};
use pgwal::layout::op::xact_flags::{
    HAS_AE_LOCKS as _, HAS_DBINFO as _, HAS_DROPPED_STATS as _, HAS_GID as _, HAS_INFO as _,
    HAS_INVALS as _, HAS_ORIGIN as _, HAS_RELFILENODES as _, HAS_SUBXACTS as _, HAS_TWOPHASE as _,
    OP_MASK as _,
};
use pgwal::layout::op::xlog::{
    ALL as _, BACKUP_END as _, CHECKPOINT_ONLINE as _, CHECKPOINT_SHUTDOWN as _,
    END_OF_RECOVERY as _, FPI as _, FPI_FOR_HINT as _, FPW_CHANGE as _, NEXTOID as _, NOOP as _,
    OVERWRITE_CONTRECORD as _, PARAMETER_CHANGE as _, RESTORE_POINT as _, SWITCH as _,
};
use pgwal::layout::op::{
    CUSTOM_FIRST as _, NAMES as _, brin as _, brin_flags as _, btree as _, clog as _,
    commit_ts as _, dbase as _, generic as _, gin as _, gist as _, hash as _, heap as _,
    heap_flags as _, heap2 as _, identify as _, kind_name as _, kinds as _, logicalmsg as _,
    multixact as _, name as _, relmap as _, replorigin as _, rm as _, seq as _, smgr as _,
    smgr_flags as _, spgist as _, standby as _, tblspc as _, xact as _, xact_flags as _, xlog as _,
};
use pgwal::layout::page::{
    ADDRESS as _, ALL_FLAGS as _, BKP_REMOVABLE as _, FIRST_IS_CONTRECORD as _,
    FIRST_IS_OVERWRITE_CONTRECORD as _, INFO as _, LONG_HEADER as _, LONG_SIZE as _, MAGIC as _,
    PAGE_SIZE as _, REMAINING as _, SEGMENT_SIZE as _, SHORT_SIZE as _, SYSTEM_ID as _,
    TIMELINE as _,
};
use pgwal::layout::record::{
    BLOCK_ID_MAX as _, CHECK_CONSISTENCY as _, CRC as _, ID_DATA_LONG as _, ID_DATA_SHORT as _,
    ID_ORIGIN as _, ID_TOP_XID as _, INFO as _, LENGTH_MAX as _, PREV as _, RMID as _, SIZE as _,
    SPECIAL_REL_UPDATE as _, TOTAL_LENGTH as _, XID as _,
};
use pgwal::layout::{
    BLOCK_SIZE as _, PAGE_HEADER_SIZE as _, PAGE_MAGIC as _, SEGMENT_SIZE_DEFAULT as _,
    WAL_PAGE_SIZE as _, block as _, is_segment_size as _, op as _, page as _,
    page_header_size as _, page_of as _, parse_segment_name as _, record as _, record_start as _,
    segment_name as _, segment_start as _,
};
use pgwal::page::{Expected as _, PageHeader as _};
use pgwal::pglz::decompress as _;
use pgwal::record::Compression::{Lz4 as _, None as _, Pglz as _, Zstd as _};
use pgwal::record::{BlockImage as _, BlockRef as _, Compression as _, Record as _, Source as _};
use pgwal::slru::SlruTruncate::{Before as _, Members as _};
use pgwal::slru::{
    COMMIT_TS_PER_PAGE as _, FIRST_MULTIXACT as _, FIRST_NORMAL_XID as _, MEMBERS_PER_PAGE as _,
    OFFSETS_PER_PAGE as _, PAGES_PER_SEGMENT as _, SlruTruncate as _, XACTS_PER_PAGE as _,
    circular_precedes as _, commit_ts_page as _, multi_member_page as _, multi_offset_page as _,
    next_multi as _, previous_multi as _, xact_page as _, xid_latest as _, xid_precedes as _,
};
use pgwal::vm::{
    ALL_BITS as _, ALL_FROZEN as _, ALL_VISIBLE as _, BITS_PER_HEAP_BLOCK as _,
    HEAP_BLOCKS_PER_BYTE as _, HEAP_BLOCKS_PER_PAGE as _, VmPlace as _, clear as _, place as _,
    truncate_page as _, truncated as _,
};
use pgwal::{
    CheckPoint as _, ControlFile as _, Decoder as _, Draft as _, Effects as _, Record as _,
    Segment as _, SegmentBuilder as _, Waiting as _, WalError as _, build as _, checkpoint as _,
    control_file as _, decode as _, effects as _, error as _, fsm as _, image as _, keys as _,
    layout as _, page as _, pglz as _, record as _, slru as _, vm as _,
};

fields!(pgwal::CheckPoint: redo timeline prev_timeline full_page_writes next_xid next_oid next_multi
    next_multi_offset oldest_xid oldest_xid_database oldest_multi oldest_multi_database time
    oldest_commit_ts_xid newest_commit_ts_xid oldest_active_xid);
fields!(pgwal::Draft: xid rmid info origin top_xid blocks main);
fields!(pgwal::Effects: vm_clear slru slru_truncate state catalog xact latest_xid next_multi
    next_oid running checkpoint);
fields!(pgwal::Segment: start bytes);
fields!(pgwal::image::ImageError: compression stored what);
fields!(pgwal::keys::Rel: tablespace database relation);
fields!(pgwal::page::Expected: system_id segment_size timeline timeline_seen);
fields!(pgwal::page::PageHeader: magic info timeline address remaining long);
fields!(pgwal::vm::VmPlace: block byte shift);

members!(pgwal::CheckPoint: encode decode SIZE);
members!(pgwal::Decoder: new position prev wants waiting set_timeline feed rewind next
    next_borrowed);
members!(pgwal::Draft: encode);
members!(pgwal::Effects: implicit_blocks is_plain is_shutdown_checkpoint);
members!(pgwal::SegmentBuilder: new removable set_timeline position next_start push push_cut_off
    finish take_complete);
members!(pgwal::keys::Fork: from_number suffix);
members!(pgwal::keys::Key: encode decode is_catalog);
members!(pgwal::keys::Slru: directory ALL);
members!(pgwal::page::PageHeader: decode encode is_blank continues abandons check);
members!(pgwal::slru::SlruTruncate: slru removes);
