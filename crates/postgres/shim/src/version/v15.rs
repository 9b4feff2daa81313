//! PostgreSQL 15, the baseline.

use super::{Abi, Admission, BackendTypes, SettingFlags};

pub(super) const ABI: Abi = Abi {
    major: 15,
    marker: c"MyAuxProcType",
    renamed: &[],
    required: &[
        c"MyAuxProcType",
        c"GetNumConfigOptions",
        c"pg_proc_aclcheck",
        c"pg_namespace_aclcheck",
    ],
    magic_size: 56,
    long_library_name: false,
    port_user_at: 336,
    admission: Admission::InPort(320),
    sets_port_late: false,
    backend_types: BackendTypes {
        vacuum_launcher: 1,
        vacuum: 2,
        client: 3,
        wal_sender: 9,
        first_auxiliary: None,
    },
    dead_tuples_at: 88,
    utility_at: 112,
    function_cache: 45,
    running_state: 2,
    setting_flags: SettingFlags {
        no_reset_all: 0x8,
        placeholder: 0x80,
        superuser_only: 0x100,
        in_seconds: 0x2_0000,
    },
};
