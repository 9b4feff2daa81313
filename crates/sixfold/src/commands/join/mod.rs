//! `sixfold join`: sets up another host of an installation, from the file that `sixfold init` wrote.

pub(crate) mod args;

use args::JoinArgs;
use installation::setup::join;

use crate::output::print_result;

/// Sets up this host.
pub(crate) fn run(args: &JoinArgs) -> anyhow::Result<()> {
    let next = join(&args.file, args.name.zip(args.az), &args.setup.options())?;
    next.map_or(Ok(()), |next| print_result(&next))
}
