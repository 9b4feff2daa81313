//! The released public items of `redo`.

use redo::diff::{Difference as _, differences as _};
use redo::mask::{first_difference as _, manager_of as _, mask_page as _};
use redo::state::{Parameters as _, State as _};
use redo::{Fault as _, Postgres as _, Record as _, State as _, diff as _, mask as _, state as _};

fields!(redo::State: last_checkpoint checkpoint parameters);
fields!(redo::diff::Difference: place ours theirs);
fields!(redo::state::Parameters: max_connections max_worker_processes max_wal_senders
    max_prepared_xacts max_locks_per_xact wal_level wal_log_hints track_commit_timestamp);

members!(redo::Postgres: apply_record);
members!(redo::State: of_control_file encode decode SIZE);
