//! `sixfold dev`: a complete cluster on one machine, each service in its own process.
//!
//! - V1: `dev up` is the parent of every process and restarts none by itself; what was killed stays
//!   down until `dev start`.
//! - V2: one `dev up` per directory, enforced by a file lock that ends with the process.
//! - V3: a directory that is not a cluster's, or has another format, is left untouched.
//! - V4: killing an instance kills its daemon and every process that works in its directory.
//!
//! Reading order: [`args`], [`layout`] (files, addresses, saved options), [`member`] (the processes and their
//! command lines), [`up`] (with [`supervisor`], [`ready`] and [`free_space`]), [`request`] and [`startup`] (`dev start`),
//! [`faults`] (`dev kill`, `dev wipe`), [`recover`] (nodes for `control recover`), [`backup`], [`serve`],
//! [`credentials`] (TLS), [`master_key`].

pub(crate) mod agent;
mod api;
pub(crate) mod args;
mod backup;
pub(crate) mod credentials;
mod directories;
mod engine;
mod faults;
mod free_space;
pub(crate) mod layout;
mod locale;
mod master_key;
pub(crate) mod member;
mod ready;
pub(crate) mod recover;
pub(crate) mod regions;
pub(crate) mod request;
mod saved_duration;
pub(crate) mod serve;
pub(crate) mod startup;
mod supervisor;
mod up;

use crate::cli::DirArg;
use args::DevCommand;
use layout::Layout;

/// Runs a subcommand.
pub(crate) fn run(command: &DevCommand) -> anyhow::Result<()> {
    match command {
        DevCommand::Up(args) => up::run(args),
        DevCommand::Env(args) => api::print_environment(args),
        DevCommand::Serve(args) => serve::run(args),
        DevCommand::Start(args) => match target(&args.dir, &args.name)? {
            (layout, Some(name)) => request::start(&layout, name, !args.no_wait),
            (layout, None) => request::start_region(&layout, !args.no_wait),
        },
        DevCommand::Kill(args) => match target(&args.dir, &args.name)? {
            (layout, Some(name)) => faults::kill(&layout, name, args.signal),
            (layout, None) => faults::kill_region(&layout, args.signal),
        },
        DevCommand::Wipe(args) => match target(&args.dir, &args.name)? {
            (layout, Some(name)) => faults::wipe(&layout, name),
            (_, None) => {
                anyhow::bail!("{0} is a whole region; name one process, such as {0}/a1", args.name)
            }
        },
    }
}

/// The cluster and the process that a name stands for; no process if it is a whole region's.
fn target<'a>(dir: &DirArg, name: &'a str) -> anyhow::Result<(Layout, Option<&'a str>)> {
    let layout = Layout::new(&dir.dir)?;
    Ok(regions::resolve(&layout, name).unwrap_or((layout, Some(name))))
}
