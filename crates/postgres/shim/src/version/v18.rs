//! What changed from PostgreSQL 17 to 18.

use super::{Abi, Admission, BackendTypes, v17};

pub(super) const ABI: Abi = Abi {
    major: 18,
    marker: c"io_method",
    renamed: &[
        (c"RelidByRelfilenode", c"RelidByRelfilenumber"),
        (c"ShmemVariableCache", c"TransamVariables"),
        (c"pgstat_fetch_stat_local_beentry", c"pgstat_get_local_beentry_by_index"),
        (c"pqsignal", c"pqsignal_be"),
    ],
    magic_size: 72,
    port_user_at: 392,
    admission: Admission::BySlot,
    backend_types: BackendTypes {
        vacuum_launcher: 3,
        vacuum: 4,
        client: 1,
        wal_sender: 6,
        first_auxiliary: Some(9),
    },
    utility_at: 144,
    function_cache: 47,
    running_state: 3,
    ..v17::ABI
};
