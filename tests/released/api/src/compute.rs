//! The released public items of `compute`.

use compute::attach::Attachment as _;
use compute::beginning::{Beginning as _, Found as _};
use compute::bell::Bell as _;
use compute::cache::FetchError::{Broken as _, Unavailable as _};
use compute::cache::claimants::Claimants as _;
use compute::cache::evict::EvictError::{Fetch as _, Io as _, Log as _};
use compute::cache::evict::{EvictError as _, Evicted as _, Evictor as _, Limits as _};
use compute::cache::fill::Filler as _;
use compute::cache::local::{BLOCK as _, Local as _};
use compute::cache::page::{
    HEADER as _, difference as _, is_sequence as _, is_split_under_vacuum as _, lsn_of as _,
};
use compute::cache::resident::{
    Candidates as _, Clock as _, everything as _, resident_bytes as _, segments as _,
};
use compute::cache::server::{Office as _, Server as _};
use compute::cache::standing::{Standing as _, Standings as _};
use compute::cache::start::{Cache as _, CacheConfig as _};
use compute::cache::stats::CacheStats as _;
use compute::cache::storage::{Route as _, StorageReader as _, VolumeView as _};
use compute::cache::writer::WriterLog as _;
use compute::cache::{
    Cache as _, CacheConfig as _, CacheStats as _, Claimants as _, Evictor as _, FetchError as _,
    Filler as _, Limits as _, Log as _, PageSource as _, Route as _, Server as _, Standing as _,
    Standings as _, StorageReader as _, VolumeView as _, WriterLog as _, claimants as _,
    evict as _, fill as _, fork_of as _, local as _, page as _, resident as _, server as _,
    standing as _, start as _, stats as _, storage as _, writer as _,
};
use compute::care::tend as _;
use compute::carrier::Mood::{Recovering as _, Running as _};
use compute::carrier::{Carrier as _, Mood as _};
use compute::catalog::file::{
    AUTO_CONF as _, CONTROL_TEMPLATE as _, GEOMETRY as _, ORIGINS as _, PG_VERSION as _,
};
use compute::catalog::{
    BLOCK_BYTES as _, Catalog as _, CatalogError as _, ForkInfo as _, extent_blocks as _, file as _,
};
use compute::config::ComputeConfig as _;
use compute::copies::{Directory as _, forget_copy as _, keep_copy as _};
use compute::create::{Scratch as _, create_database as _};
use compute::directories::{
    make_afresh as _, make_room as _, move_aside as _, sweep as _, sweep_later as _,
};
use compute::draft::{CATALOG as _, Draft as _};
use compute::duty::Duty::{Follow as _, Write as _};
use compute::duty::End::{Asked as _, Free as _};
use compute::duty::{Duty as _, End as _, first as _, is_own as _, next as _, read as _};
use compute::free_space::{FreeSpace as _, Signs as _};
use compute::import::{Import as _, import as _};
use compute::lease::{Lease as _, Silence as _, Vitals as _, Witnesses as _};
use compute::lineage::Lineage as _;
use compute::links::LinkEvent::{
    Barred as _, Bell as _, Down as _, Message as _, Up as _, Woken as _,
};
use compute::links::{LinkEvent as _, Links as _};
use compute::metrics::DriverMetrics as _;
use compute::office::Office as _;
use compute::open::{
    Volume as _, find_volume as _, open_volume as _, patiently as _, read_catalog as _,
};
use compute::opening::Opening as _;
use compute::origins::{PATH as _, changed as _, count as _};
use compute::pages::{PageReader as _, ReadAt as _};
use compute::recover::{Means as _, recover as _};
use compute::relay::speech::Purpose::{Log as _, Questions as _};
use compute::relay::speech::Refused::{Malformed as _, Statement as _, Stranger as _};
use compute::relay::speech::{
    CHECKPOINT as _, CONTROL as _, DURABLE as _, LEAST as _, Purpose as _, Refused as _, admit as _,
};
use compute::relay::{speech as _, start as _};
use compute::replica::archive::Archive as _;
use compute::replica::lag::LagMeter as _;
use compute::replica::log::ReplicaLog as _;
use compute::replica::office::ReplicaOffice as _;
use compute::replica::origin::{Origin as _, connect as _, outgrown as _, rows as _};
use compute::replica::pulse::{Beating as _, Following as _, Pulse as _};
use compute::replica::run::run as _;
use compute::replica::view::{ReplicaView as _, Whereabouts as _};
use compute::replica::{
    archive as _, lag as _, log as _, office as _, origin as _, promote as _, pulse as _, run as _,
    view as _,
};
use compute::riders::Rider::{
    CopiedFork as _, CopiedPage as _, CopyBegins as _, CopyEnds as _, CopyFails as _, File as _,
    FreeSpace as _,
};
use compute::riders::{LOAD_BYTES as _, PREFIX as _, Rider as _, Riders as _, is_carrier as _};
use compute::router::RouteError::{NotCopied as _, Record as _};
use compute::router::{RouteError as _, Router as _};
use compute::serve::Serving as _;
use compute::settings::{
    HBA as _, HBA_OWN as _, LAST_WORD_OF_STANDBY as _, Refused as _, accepted_auto_conf as _,
    check as _, configuration as _, for_subscriptions as _, of_standby as _, of_volume as _,
    owned as _, raised as _,
};
use compute::ship::Order::{AddGroup as _, Address as _, Members as _};
use compute::ship::{Order as _, Shipper as _};
use compute::signals::{asked_to_reload as _, asked_to_stop as _, check_stop as _, install as _};
use compute::skeleton::{
    Contents as _, Skeleton as _, laid_out_absent as _, make_directory as _, sparse_file as _,
    write_file as _,
};
use compute::startpoint::{
    Branches as _, SEGMENT_SIZE as _, StartPoint as _, Switch as _, branches as _,
    checkpoint_end as _, history_files as _, last_checkpoint as _, start_point as _,
};
use compute::supervise::{Server as _, ServerConfig as _, ask as _};
use compute::suspicion::Suspicion as _;
use compute::tend::Fenced::{Broken as _, Succeeded as _};
use compute::tend::{Account as _, Fenced as _, Notes as _, Tender as _};
use compute::threads::{Host as _, Threads as _, Writing as _};
use compute::verify::counters::difference as _;
use compute::verify::held::Held::{Absent as _, Beyond as _, Busy as _, Page as _};
use compute::verify::held::{Files as _, Held as _, Listing as _, OpenFork as _};
use compute::verify::judge::Verdict::{Different as _, FewerVisible as _, Same as _};
use compute::verify::judge::{Page as _, Verdict as _, block as _, is_blank as _};
use compute::verify::look::{Finding as _, Look as _, Progress as _};
use compute::verify::report::Outcome::{Different as _, Same as _, Unsettled as _};
use compute::verify::report::{
    Counts as _, Difference as _, Outcome as _, Pages as _, Report as _, fork_name as _,
};
use compute::verify::stored::Stored::{Absent as _, Page as _, Refused as _};
use compute::verify::stored::{Entries as _, Storage as _, Stored as _};
use compute::verify::{
    counters as _, held as _, judge as _, look as _, report as _, run as _, stored as _,
};
use compute::volume_log::LogError::{Fenced as _, Other as _};
use compute::volume_log::{LogError as _, VolumeLog as _, members as _};
use compute::volume_view::{GroupView as _, Positions as _, Shared as _};
use compute::wal_tail::TailError::{Damaged as _, Io as _};
use compute::wal_tail::{TailError as _, WalTail as _};
use compute::xids::Xids as _;
use compute::{
    ComputeConfig as _, attach as _, beginning as _, bell as _, cache as _, care as _,
    carrier as _, catalog as _, config as _, copies as _, create as _, directories as _,
    draft as _, duty as _, free_space as _, import as _, lease as _, lineage as _, links as _,
    metrics as _, office as _, open as _, opening as _, origins as _, pages as _, recover as _,
    relay as _, replica as _, riders as _, router as _, run as _, serve as _, settings as _,
    ship as _, signals as _, skeleton as _, startpoint as _, supervise as _, suspicion as _,
    tend as _, threads as _, verify as _, volume_log as _, volume_view as _, wal_tail as _,
    xids as _,
};

fields!(compute::ComputeConfig: name role tier dir control volume group_bytes port listen relay hba
    pg_bin shim cache_size cache_limit az az_latency http settings ignore_alter_system
    evict_everything);
fields!(compute::attach::Attachment: volume epoch timeline system_id segment_size);
fields!(compute::beginning::Beginning: volume router point record);
fields!(compute::beginning::Found: volume catalog state template);
fields!(compute::cache::CacheConfig: instance board party limits evict_everything);
fields!(compute::cache::CacheStats: demanded prefetched too_late retries hedged evicted pinned
    different resident_bytes reachable_bytes full);
fields!(compute::cache::Limits: cache_size cache_limit);
fields!(compute::cache::Route: read_point complete_to readers suspects);
fields!(compute::cache::Standing: through complete_to readers history durable);
fields!(compute::cache::evict::Evicted: blocks pinned different);
fields!(compute::cache::local::Local: name map);
fields!(compute::cache::resident::Candidates: local blocks);
fields!(compute::copies::Directory: tablespace database pid);
fields!(compute::free_space::Signs: vacuum checkpoints);
fields!(compute::lease::Lease: is_alone);
fields!(compute::metrics::DriverMetrics: records sent_bytes vdl low_water lead_bytes groups epoch
    queued_bytes suspect_nodes free_space_seen free_space_kept);
fields!(compute::office::Office: board instance shared carrier);
fields!(compute::open::Volume: info opened links);
fields!(compute::pages::ReadAt: segment read_point complete_to readers);
fields!(compute::recover::Means: raise rescue stop);
fields!(compute::replica::archive::Archive: whereabouts party board pgdata system_id segment_size
    given missed own);
fields!(compute::replica::office::ReplicaOffice: board archive);
fields!(compute::replica::origin::Origin: control least);
fields!(compute::replica::pulse::Following: log whereabouts);
fields!(compute::router::Router: catalog xids commit_timestamps riders signs);
fields!(compute::serve::Serving: server threads attachment);
fields!(compute::skeleton::Contents: control wal histories configuration auto_configuration
    authentication signal);
fields!(compute::startpoint::Branches: switches current next);
fields!(compute::startpoint::StartPoint: control wal histories checkpoint timeline system_id
    segment_size commit_timestamps next_xid);
fields!(compute::startpoint::Switch: from at);
fields!(compute::supervise::ServerConfig: pg_bin shim instance listen port);
fields!(compute::tend::Account: state pid http relay);
fields!(compute::tend::Notes: vitals retire);
fields!(compute::tend::Tender: config server control shared timeline geometry_epoch news memberships
    orders waker account board fenced notes stop leave);
fields!(compute::threads::Host: config server instance control metrics http relay);
fields!(compute::threads::Threads: board cache);
fields!(compute::verify::held::Listing: forks unlogged temporary_files entries on_demand);
fields!(compute::verify::look::Finding: key how version local moving);
fields!(compute::verify::look::Look: files storage checkpoint only newer tell counts found evicted
    progress);
fields!(compute::verify::look::Progress: blocks blocks_total differing);
fields!(compute::verify::report::Counts: databases tablespaces relation_maps prepared_transactions
    relations sizes main vm init slru_pages fewer_visible fsm_forks_not_compared unlogged_relations
    temporary_files copies_under_way);
fields!(compute::verify::report::Difference: kind what relation fork block how version);
fields!(compute::verify::report::Pages: forks compared not_held grown);
fields!(compute::verify::report::Report: outcome epoch writer read_point checkpoint rounds counts
    differences unsettled);
fields!(compute::volume_view::GroupView: tail members);
fields!(compute::volume_view::Positions: vdl vcl low_water groups);

members!(compute::ComputeConfig: endpoint reached);
members!(compute::attach::Attachment: save load);
members!(compute::beginning::Beginning: of attachment tail);
members!(compute::beginning::Found: whole);
members!(compute::bell::Bell: open descriptor rings_within silence);
members!(compute::cache::Cache: start stats source);
members!(compute::cache::CacheStats: add get is_crowded);
members!(compute::cache::Claimants: new instance board);
members!(compute::cache::Evictor: new of_everything run turn evict_everything);
members!(compute::cache::Filler: new stop fetch prefetch);
members!(compute::cache::Server: start);
members!(compute::cache::Standings: new);
members!(compute::cache::StorageReader: new entries);
members!(compute::cache::WriterLog: new);
members!(compute::cache::local::Local: open blocks resident_bytes read write punch);
members!(compute::cache::resident::Clock: pick);
members!(compute::carrier::Carrier: new carry mood);
members!(compute::catalog::Catalog: load loaded blocks group_of forks forks_of_database databases
    tablespaces maps prepared file touch create_fork truncate drop_relation create_database
    drop_database create_tablespace drop_tablespace put_map put_prepared end_prepared put_file
    add_group wants_group filled extent_blocks begin_copy copy end_copy void_copies adopt_copy);
members!(compute::create::Scratch: initdb path);
members!(compute::draft::Draft: new push apply delete delete_entry is_empty into_parts);
members!(compute::free_space::FreeSpace: new run);
members!(compute::lease::Lease: confirm left is_over);
members!(compute::lease::Silence: lasts);
members!(compute::lease::Vitals: new asked answered excuse hangs);
members!(compute::lease::Witnesses: heard confirmed);
members!(compute::lineage::Lineage: of newest range at history_file);
members!(compute::links::Links: new waker watch add is_up nodes queued_bytes send send_batch flush
    turn);
members!(compute::metrics::DriverMetrics: new show);
members!(compute::office::Office: answer);
members!(compute::open::Volume: positions addresses catalog timeline);
members!(compute::opening::Opening: begin untold done_with in_epoch hand_over report);
members!(compute::pages::PageReader: new ask ask_one scan_catalog);
members!(compute::relay::speech::Purpose: allows);
members!(compute::relay::speech::Refused: sqlstate);
members!(compute::replica::archive::Archive: restore stuck);
members!(compute::replica::lag::LagMeter: start);
members!(compute::replica::log::ReplicaLog: new hangs replayed clear_the_way);
members!(compute::replica::office::ReplicaOffice: answer);
members!(compute::replica::origin::Origin: ask standby);
members!(compute::replica::pulse::Beating: start hand_over hurry);
members!(compute::replica::pulse::Pulse: attach follow writer called volume fallen);
members!(compute::replica::view::ReplicaView: new);
members!(compute::replica::view::Whereabouts: new learn groups addresses standing standing_as_of
    replayed segment catalog_at);
members!(compute::riders::Rider: bytes);
members!(compute::riders::Riders: has_left withdraw);
members!(compute::router::Router: new route);
members!(compute::serve::Serving: run);
members!(compute::ship::Shipper: new run);
members!(compute::skeleton::Skeleton: begin resume pgdata slru_page reach finish);
members!(compute::supervise::Server: start running pid ended_within verdict ended_well stop_fast
    reload promote kill end finish wait_ready);
members!(compute::supervise::ServerConfig: pgdata socket_directory socket log says connect);
members!(compute::suspicion::Suspicion: sent acknowledged away judge quiet suspects seen);
members!(compute::tend::Notes: hangs excuse);
members!(compute::tend::Tender: run);
members!(compute::threads::Host: authentication reload_if_asked introduction party);
members!(compute::threads::Threads: start check is_unconfirmed is_unanswered is_to_retire
    server_hangs settle finish);
members!(compute::threads::Writing: begin turn durable);
members!(compute::verify::held::Files: new list counters fork);
members!(compute::verify::held::OpenFork: read);
members!(compute::verify::look::Look: run);
members!(compute::verify::report::Counts: pages_compared);
members!(compute::verify::report::Difference: new);
members!(compute::verify::stored::Storage: new read_point move_to catalog counters blocks);
members!(compute::volume_log::VolumeLog: links writer vdl send turn idle set_address add_group
    set_members);
members!(compute::volume_view::Shared: new volume epoch segment router live_bytes limit set_limit
    hold set_hold bound_answers confirm is_unanswered lease_is_over positions filled seen suspects
    vdl readers addresses set_address running published shipped);
members!(compute::wal_tail::WalTail: new timeline position read);
members!(compute::xids::Xids: new reattached next oldest_running note);
