//! Makes a replica's `read_only` bind every client, and keeps clients from controlling its replication (rule M12).

use std::ffi::c_uint;

use crate::server::accounts::{ACCOUNT_AT, PRIVILEGES_AT};
use crate::server::symbols::{Session, functions};
use crate::server::{commands, plugins};
use crate::support::fatal;

const REPLICATION_SLAVE: u64 = 1 << 19;
const READ_ONLY_ADMIN: u64 = 1 << 33;
/// With these two flags, `read_only` refuses a kind of statement outright.
pub(super) const CHANGES_A_DATABASE: c_uint = 1 | 1 << 23;
const REFUSED: &str = "binlog change_master start_slave stop_slave start_all_slaves stop_all_slaves shutdown \
                       install_plugin uninstall_plugin create_server alter_server drop_server create_udf \
                       create_user alter_user rename_user drop_user create_role drop_role grant grant_role \
                       revoke revoke_all revoke_role create_view drop_view create_trigger drop_trigger \
                       show_binlog_status show_binlogs show_binlog_events";

functions! {
    fn account(session: Session, length: &mut usize) -> *mut u8 = c"thd_priv_user";
    fn grant_everything(context: *mut u64) = c"_ZN16Security_context11skip_grantsEv";
}

pub fn install() {
    let mut context = [0; 1024];
    // SAFETY: the buffer is larger than a context. The flags are an array by kind of statement.
    unsafe {
        grant_everything(context.as_mut_ptr());
        if context[PRIVILEGES_AT / 8].trailing_ones() <= READ_ONLY_ADMIN.ilog2() {
            fatal("this build of MariaDB has an unknown layout of privileges");
        }
        commands::numbers(REFUSED)
            .into_iter()
            .for_each(|kind| *commands::flags(kind) |= CHANGES_A_DATABASE);
    }
    plugins::show_as_on(c"InnoDB", c"innodb_read_only");
}

/// Takes the exemption, and the right to read the binary log, from whoever the session acts as now: its user, a role or a routine's definer.
pub fn enforce(session: Session) {
    // SAFETY: `install` has checked the layout, and the context belongs to this thread.
    unsafe {
        let name = account(session, &mut 0);
        if !name.is_null() && !session.is_replaying() {
            *name.add(PRIVILEGES_AT - ACCOUNT_AT).cast::<u64>() &=
                !(READ_ONLY_ADMIN | REPLICATION_SLAVE);
        }
    }
}
