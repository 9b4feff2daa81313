//! `sixfold verify-volume`: what storage gives against the writer's own files. Exit status: 0 identical,
//! 1 different, 2 inconclusive.

pub(crate) mod args;

use std::process::ExitCode;

use engine::Outcome;
use registry::Client;

use self::args::VerifyVolumeArgs;
use crate::output::{print_result, say};

/// Compares, and prints what came out.
pub(crate) fn run(args: &VerifyVolumeArgs) -> ExitCode {
    match compare(args) {
        Ok(Outcome::Same) => ExitCode::SUCCESS,
        Ok(Outcome::Different) => ExitCode::from(1),
        Ok(Outcome::Unsettled) => ExitCode::from(2),
        Err(error) => {
            say(&format!("sixfold: cannot verify the volume: {error:#}"));
            ExitCode::from(2)
        }
    }
}

fn compare(VerifyVolumeArgs { of: args, all }: &VerifyVolumeArgs) -> anyhow::Result<Outcome> {
    let control = Client::new(&args.cluster.control_address()?);
    let volume = control.volume_named(&args.volume)?;
    let found = volume.map(|volume| control.volume_with_engine(volume.id)).transpose()?;
    // The default engine explains a volume that does not exist.
    let engine = admin::engines::of(&found.map(|found| found.engine).unwrap_or_default());
    let mut tell = |line: &str| say(&format!("verify-volume: {line}"));
    let comparison = if *all {
        engine.verify_all_pages(&control, &args.volume, &mut tell)?
    } else {
        engine.verify_volume(&control, &args.volume, &mut tell)?
    };
    print_result(if args.json { &comparison.json } else { &comparison.text })?;
    Ok(comparison.outcome)
}
