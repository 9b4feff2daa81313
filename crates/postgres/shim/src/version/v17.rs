//! What changed from PostgreSQL 15 to 17.

use super::{Abi, Admission, BackendTypes, SettingFlags, v15};

pub(super) const ABI: Abi = Abi {
    major: 17,
    marker: c"MyClientSocket",
    renamed: &[
        (c"RelidByRelfilenode", c"RelidByRelfilenumber"),
        (c"ShmemVariableCache", c"TransamVariables"),
        (c"pgstat_fetch_stat_local_beentry", c"pgstat_get_local_beentry_by_index"),
    ],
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
    dead_tuples_at: 104,
    utility_at: 120,
    setting_flags: SettingFlags {
        no_reset_all: 0x10,
        placeholder: 0x200,
        superuser_only: 0x400,
        in_seconds: 0x2000_0000,
    },
    ..v15::ABI
};
