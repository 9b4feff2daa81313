//! Options and help of `sixfold verify-redo`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold verify-redo --wal /var/lib/postgresql/15/main/pg_wal
  sixfold verify-redo --wal archive --from base-backup
  sixfold verify-redo --wal archive --json | jq '.types[] | select(.different > 0)'

The WAL must have been written with wal_consistency_checking = all. Each record is applied as a storage node
would apply it, and the result is compared with the record's page image under PostgreSQL's masking rules. Map
pages and hint-bit images are compared too. All touched pages are kept in memory.

Columns:
  seen       records
  pages      pages that they change
  compared   pages compared with an image
  different  pages that did not match
  restored   pages replaced by the record's image, as in recovery
  confirmed  restored pages that matched at their next comparison
  not known  pages whose earlier content was never seen
  other      pages newer than the record, or without an image

Exit status: 0 no differences, 1 differences, 2 could not run or could not read the WAL to its end.")]
pub(crate) struct VerifyRedoArgs {
    /// A pg_wal directory or an uncompressed WAL archive; the newest timeline is followed.
    #[arg(long, value_name = "DIR")]
    pub wal: PathBuf,
    /// Data directory with the initial pages: a base backup or a copy of a stopped server.
    #[arg(long, value_name = "DIR")]
    pub from: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}
