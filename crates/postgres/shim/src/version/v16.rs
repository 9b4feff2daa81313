//! What changed from PostgreSQL 15 to 16.

use super::{Abi, BackendTypes, SettingFlags, v15};

pub(super) const ABI: Abi = Abi {
    major: 16,
    marker: c"object_aclcheck",
    renamed: &[
        (c"RelidByRelfilenode", c"RelidByRelfilenumber"),
        (c"pgstat_fetch_stat_local_beentry", c"pgstat_get_local_beentry_by_index"),
    ],
    required: &[c"MyAuxProcType"],
    backend_types: BackendTypes {
        vacuum_launcher: 2,
        vacuum: 3,
        client: 4,
        wal_sender: 12,
        first_auxiliary: None,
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
