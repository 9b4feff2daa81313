//! Whether something that `tools/install` gets is there. If not, a function says that the test is skipped.

use std::path::Path;
use std::process::Command;

use crate::cluster::tools_dir;
use crate::tools::{mariadbd, pg_bin, pg_bin_of};

fn report(is_there: bool, what: &str) -> bool {
    if !is_there {
        eprintln!("skipped: {what} is not installed");
    }
    is_there
}

fn can_run(program: &Path) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Joining an absolute path replaces the directory.
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// A program with this path, or with this name on the `PATH`.
#[must_use]
pub fn program(name: &str) -> bool {
    report(can_run(Path::new(name)), name)
}

/// A major version of PostgreSQL.
#[must_use]
pub fn postgresql(major: u32) -> bool {
    report(pg_bin_of(major).is_ok(), &format!("PostgreSQL {major}"))
}

/// The major versions of PostgreSQL that are there, for a test that takes whichever it finds. `make test` gets 15 and 18.
#[must_use]
pub fn majors() -> Vec<u32> {
    (15..=18).filter(|major| pg_bin_of(*major).is_ok()).collect()
}

/// An extension of the PostgreSQL that clusters use.
#[must_use]
pub fn extension(name: &str) -> bool {
    let shared = Command::new(pg_bin().join("pg_config")).arg("--sharedir").output();
    let is_there = shared.is_ok_and(|output| {
        let shared = String::from_utf8_lossy(&output.stdout);
        Path::new(shared.trim()).join(format!("extension/{name}.control")).is_file()
    });
    report(is_there, &format!("the extension {name}"))
}

/// Whether that PostgreSQL was built with ICU, which conda-forge's 16 is not. A test goes on without it.
#[must_use]
pub fn icu() -> bool {
    let options = Command::new(pg_bin().join("pg_config")).arg("--configure").output();
    !options.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("--without-icu"))
}

/// MariaDB's server.
#[must_use]
pub fn mariadb() -> bool {
    program(&mariadbd().to_string_lossy())
}

/// MySQL's server of a series.
#[must_use]
pub fn mysql(series: &str) -> bool {
    let server = std::env::var_os(format!("SIXFOLD_MYSQLD_{}", series.replace('.', "_")));
    report(server.is_some_and(|server| can_run(Path::new(&server))), &format!("MySQL {series}"))
}

/// Helm and Kubernetes' programs.
#[must_use]
pub fn kubernetes() -> bool {
    report(
        ["kubernetes/installed", "helm/bin/helm"]
            .iter()
            .all(|file| tools_dir().join(file).exists()),
        "Kubernetes",
    )
}

/// The S3 server.
#[must_use]
pub fn minio() -> bool {
    program("minio")
}

/// The Python clients.
#[must_use]
pub fn python_clients() -> bool {
    report(tools_dir().join("venv/installed").exists(), "target/tools/venv with boto3")
}

/// Chromium, and what drives it.
#[must_use]
pub fn browser() -> bool {
    let chromium = std::env::var("SIXFOLD_CHROMIUM");
    let driver = concat!(env!("CARGO_MANIFEST_DIR"), "/../console/node_modules/playwright-core");
    program(chromium.as_deref().unwrap_or("/usr/bin/chromium"))
        && program("node")
        && report(Path::new(driver).exists(), "console/node_modules")
}
