//! `sixfold init`: sets up the first host of an installation. `sixfold join` does the same on the others.

pub(crate) mod args;

use args::{InitArgs, SetupArgs};
use installation::setup::{InitOptions, SetupOptions, init};

use crate::output::print_result;

/// Sets up the first host.
pub(crate) fn run(args: &InitArgs) -> anyhow::Result<()> {
    let mut options = InitOptions::default();
    options.hosts.clone_from(&args.hosts);
    options.zones.clone_from(&args.zones);
    options.domain.clone_from(&args.domain);
    options.backup.clone_from(&args.secrets.backup);
    options.backup_settings = args.secrets.backup_settings.options();
    options.encrypt = args.secrets.encrypt;
    options.master_key = args.secrets.master_key.source();
    options.setup = args.setup.options();
    init(&options)?.map_or(Ok(()), |next| print_result(&next))
}

impl SetupArgs {
    pub fn options(&self) -> SetupOptions {
        let mut options = SetupOptions::default();
        options.address = self.address;
        options.more_addresses.clone_from(&self.more_addresses);
        options.no_systemd = self.no_systemd;
        options.no_start = self.no_start;
        options.root.clone_from(&self.root.root);
        options
    }
}
