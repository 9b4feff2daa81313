//! `sixfold pod`: the main process of an instance's pod on Kubernetes.

pub(crate) mod args;

use installation::host::identity;
use installation::runner::{AgentOptions, run_pod};

use self::args::PodArgs;

/// Runs the instance until it is asked to stop.
pub(crate) fn run(args: PodArgs) -> anyhow::Result<()> {
    telemetry::init_logging("pod", &args.name)?;
    telemetry::stop_on_panic();
    system::signals::install()?;
    identity::install(Some(&args.tls), None, "instance")?;
    let mut options = AgentOptions::default();
    options.name = args.name;
    options.control = args.control;
    options.dir = args.dir;
    options.cache_size = args.cache_size;
    options.user = "sixfold".to_owned();
    run_pod(options, args.tls, args.server_certificate)
}
