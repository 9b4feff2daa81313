//! Options and help of `sixfold access-key`.

use clap::{Args, Subcommand};

use crate::cli::ListArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum AccessKeyCommand {
    /// Create a key and print its secret.
    Create(CreateKeyArgs),
    /// List the keys, without their secrets.
    List(ListKeysArgs),
    /// Delete a key, which also ends its console sessions.
    Delete(DeleteKeyArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold access-key create terraform
  sixfold access-key create dashboards --read-only --json --control 10.0.0.1:7300

Give every client the address of `sixfold api` with the key, or it sends its requests to Amazon:
  aws rds describe-db-clusters --endpoint-url http://127.0.0.1:7380")]
pub(crate) struct CreateKeyArgs {
    /// Who or what uses the key; it appears in the audit log.
    pub name: String,
    /// Allow only the actions that describe and list.
    #[arg(long)]
    pub read_only: bool,
    #[command(flatten)]
    pub to: ListArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold access-key list")]
pub(crate) struct ListKeysArgs {
    #[command(flatten)]
    pub to: ListArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold access-key delete SXFK0123456789ABCDEF")]
pub(crate) struct DeleteKeyArgs {
    /// The key's ID.
    pub id: String,
    #[command(flatten)]
    pub to: ListArgs,
}
