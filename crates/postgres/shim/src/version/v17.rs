//! What changed from PostgreSQL 16 to 17.

use super::{Abi, Admission, BackendTypes, v16};

pub(super) const ABI: Abi = Abi {
    major: 17,
    marker: c"MyClientSocket",
    renamed: &[
        (c"RelidByRelfilenode", c"RelidByRelfilenumber"),
        (c"ShmemVariableCache", c"TransamVariables"),
        (c"pgstat_fetch_stat_local_beentry", c"pgstat_get_local_beentry_by_index"),
    ],
    required: &[c"MyClientSocket", c"object_aclcheck"],
    long_library_name: true,
    port_user_at: 328,
    admission: Admission::ByInheritedSlot,
    sets_port_late: true,
    backend_types: BackendTypes {
        vacuum_launcher: 2,
        vacuum: 3,
        client: 1,
        wal_sender: 5,
        first_auxiliary: Some(8),
    },
    ..v16::ABI
};
