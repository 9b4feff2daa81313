//! The project's own chores. `cargo xtask test` runs the tests;
//! `cargo xtask tidy` checks what no compiler checks; `cargo xtask
//! instructions` counts the instructions of fixed work; `cargo xtask plants` plants bugs in a copy of the
//! store, each of which the simulator must notice; `cargo xtask notices` and `sbom` describe a release's dependencies.

mod cargo;
mod instructions;
mod materials;
mod plants;
mod test;
mod tidy;

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

/// Seeds within which a planted bug must be noticed.
const PLANT_SEEDS: u64 = 4_000;

fn print(text: String) -> anyhow::Result<Vec<String>> {
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(Vec::new())
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lies in the workspace");
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["test", "--list"] => test::choice::list(root).and_then(print),
        ["test", arguments @ ..] => test::run(root, arguments),
        ["test-full", arguments @ ..] => test::full::run(root, arguments),
        ["tidy"] => tidy::run(root),
        ["instructions"] => instructions::run(root, false, false),
        ["instructions", "--all"] => instructions::run(root, true, false),
        ["instructions", "--record"] => instructions::run(root, true, true),
        ["plants"] => plants::run(root, PLANT_SEEDS, ""),
        ["plants", word] => plants::run(root, PLANT_SEEDS, word),
        ["notices"] => materials::notices::render(root).and_then(print),
        ["sbom", packages] => materials::sbom::render(root, packages.as_ref()).and_then(print),
        _ => {
            eprintln!(
                "usage: cargo xtask test [--full] [--strict] [--debug] [--jobs N] [FILTER... | --suites NAMES | --changed COMMIT | --slice MINUTES]\n       cargo xtask test --list\n       cargo xtask test-full [--jobs N] [--parts N] [FILTER...]\n       cargo xtask tidy\n       cargo xtask instructions [--all | --record]\n       cargo xtask plants [WORD]\n       cargo xtask notices\n       cargo xtask sbom IMAGE_PACKAGES"
            );
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(complaints) if complaints.is_empty() => ExitCode::SUCCESS,
        Ok(complaints) => {
            complaints.iter().for_each(|complaint| eprintln!("{complaint}"));
            eprintln!("{} to put right", complaints.len());
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
