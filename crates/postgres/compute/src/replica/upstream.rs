//! The configuration file that tells a standby where to stream from.

use std::path::Path;

use crate::relay::tunnel;
use crate::server::files::write_file;

/// Where the server finds its writer: alone in a file, to be replaced, which base backups leave out.
pub(super) const PRIMARY: &str = "pg_stat_tmp/primary.conf";

/// Has the server listen to nobody once it reads its settings again, and look for log in the volume at once.
pub(super) fn leave_primary(pgdata: &Path) -> anyhow::Result<()> {
    write_file(&pgdata.join(PRIMARY), b"wal_retrieve_retry_interval = 2ms\n")
}

/// Tells the server where its writer is; takes effect when it reads its settings.
pub(super) fn write_primary(pgdata: &Path, name: &str, relay: &str) -> anyhow::Result<()> {
    write_upstream(pgdata, name, tunnel::host_and_port(relay)?)
}

/// The same for any WAL sender, by libpq's `host` and `port`.
pub(super) fn write_upstream(
    pgdata: &Path,
    name: &str,
    (host, port): (String, u16),
) -> anyhow::Result<()> {
    let text = format!(
        "primary_conninfo = 'host=''{host}'' port={port} user=postgres application_name={name} \
         connect_timeout=2 sslmode=disable gssencmode=disable'\n"
    );
    write_file(&pgdata.join(PRIMARY), text.as_bytes())
}
