//! `sixfold router`: runs the writer, reader and custom endpoints.

pub(crate) mod args;

use router::{RouterConfig, RouterOptions, Wish};

use super::service::{STORAGE_GRACE, begin, follow};
use args::RouterArgs;
use system::signals;

/// Runs a router until it is asked to stop.
pub(crate) fn run(args: RouterArgs) -> anyhow::Result<()> {
    begin("router", "router", &args.file)?;
    tracing::debug!(?args, "effective options");
    args.security.install("router")?;
    signals::install()?;
    follow(&args.supervised, STORAGE_GRACE)?;
    let readers = Wish::Readers { lag_max: args.lag_limit, or_writer: args.reader_or_writer };
    let writer = args.writer.map(|address| (address, Wish::Writer));
    let reader = args.reader.map(|address| (address, readers));
    let custom = args.custom.into_iter().map(|(address, names)| (address, Wish::Named(names)));
    let config = RouterConfig {
        control: args.control,
        volume: args.volume,
        http: args.http,
        endpoints: writer.into_iter().chain(reader).chain(custom).collect(),
        hold_for: args.hold,
        hold_max: args.hold_limit,
    };
    let mut options = RouterOptions::default();
    options.global = args.global;
    options.protocol = router::Protocol::of_engine(args.engine.profile().name);
    options.handoff = !args.no_handoff;
    options.forward_client_address = args.forward_client_address;
    options.clients_max = args.max_connections.map(usize::from);
    if let Some(host) = &args.host {
        let name = args
            .cluster
            .map_or(host.clone(), |cluster| registry::kubernetes::router_name(host, &cluster));
        return router::run_assigned(&name, &config, &options, signals::wait);
    }
    router::run_with(&config, &options, signals::wait)
}
