//! The suites' files: sources and headers of exactly the PostgreSQL that is installed, fetched with
//! the distribution's package manager and kept in a cache directory.
//!
//! Nothing of the system is changed. When its own lists name no sources, an index of them is kept
//! beside the cache and used for this alone. A server that is not Debian's package brings its own headers, and gets
//! the newest source of its major version that Debian has. If that is another minor release, the server is built from
//! it: a later release's tests crash an earlier server. If Debian's package has no source to be had, the newest release
//! that has one is unpacked and tested instead. Debian has no PostgreSQL 16, so `SIXFOLD_PG16_SOURCE` names its archive.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::tools::pg_bin;

/// Debian's archives and suites with the sources of versions that the installed distribution may lack.
const OTHER_SUITES: [(&str, &str); 3] =
    [("debian-security", "trixie-security"), ("debian", "trixie"), ("debian", "sid")];
/// Libraries of the server that the regression suite also wants beside its own.
const BORROWED: [&str; 2] = ["autoinc.so", "refint.so"];

/// The suites' files, unpacked where PostgreSQL's user can read them.
#[derive(Debug)]
pub struct Source {
    /// Version of the packages.
    pub version: String,
    /// The server's major version.
    pub major: u32,
    /// The directory of the programs that the suites belong to.
    pub programs: PathBuf,
    /// The directory of the server's own libraries.
    pub installed_libraries: PathBuf,
    /// The source tree: `src/test` and `contrib`.
    pub tree: PathBuf,
    /// Libraries that tests load, `regress.so` among them.
    pub libraries: PathBuf,
}

/// Fetches what is not in `cache` yet and unpacks it into `work`.
///
/// # Errors
/// Saying what is missing on this machine.
pub fn prepare(cache: &Path, work: &Path) -> Result<Source> {
    let said = output(Command::new(pg_bin().join("postgres")).arg("--version"))?;
    let release = said.split_whitespace().nth(2).context("`postgres --version` names none")?;
    let major: u32 = release.split('.').next().unwrap_or(release).parse()?;
    let server = format!("postgresql-{major}");
    let packaged = package_version(&said).filter(|_| pg_bin().ends_with(package_bin(major)));
    let variable = format!("SIXFOLD_PG{major}_SOURCE");
    let given = std::env::var_os(&variable).map(PathBuf::from).filter(|_| packaged.is_none());
    let mut version = match packaged {
        Some(installed) => fetch_newest(cache, major, installed)?,
        None if given.is_some() => {
            given.as_deref().and_then(release_of).unwrap_or(release).to_owned()
        }
        None => {
            fetch_once(cache, release, |into| fetch_from_other_suites(into, &server)).with_context(|| {
                format!("if Debian has no source of PostgreSQL {major}, set {variable} to a file like postgresql-{release}.tar.bz2")
            })?;
            release.to_owned()
        }
    };
    let fetched = cache.join(&version);
    let archive = given.map_or_else(|| find(&fetched, |name| name.contains(".orig.tar.")), Ok)?;
    let mut programs = pg_bin();
    if let Some(installed) = packaged.filter(|installed| *installed != version) {
        eprintln!(
            "the source of {installed} cannot be had; testing the packages of {version} instead"
        );
        programs = unpack_server(&fetched, major, &version, work)?;
    }
    let of_archive = release_of(&archive).context("the source's file name has no version")?;
    if packaged.is_none() && of_archive != release {
        eprintln!(
            "the suites are those of {of_archive}, not {release}; using a server built from their source"
        );
        programs = build_server(&archive, &fetched, work)?;
        of_archive.clone_into(&mut version);
    }
    let installed_libraries = programs.join("../lib");
    let (tree, libraries) = (work.join("source"), work.join("lib"));
    fs::create_dir_all(&tree)?;
    fs::create_dir_all(&libraries)?;
    run(Command::new("tar")
        .args(["--no-same-owner", "--strip-components=1", "--wildcards", "-C"])
        .arg(&tree)
        .arg("-xf")
        .arg(&archive)
        .args(["*/src/test", "*/contrib"]))
    .context("unpack the source")?;
    let headers = work.join("headers");
    let included = if packaged.is_some() {
        let package = find(&fetched, |name| name.starts_with("postgresql-server-dev-"))?;
        run(Command::new("dpkg-deb").arg("-x").arg(&package).arg(&headers))?;
        headers.join(format!("usr/include/postgresql/{major}/server"))
    } else {
        // conda-forge builds with a C library so old that it still has this header.
        fs::create_dir_all(&headers)?;
        fs::write(headers.join("xlocale.h"), "")?;
        programs.join("../include/server")
    };
    run(Command::new("cc")
        .args(["-shared", "-fPIC", "-O2", "-D_GNU_SOURCE", "-I"])
        .arg(&included)
        .args(["-I".as_ref(), headers.as_os_str(), "-I".as_ref(), included.join("..").as_os_str()])
        .arg("-o")
        .arg(libraries.join("regress.so"))
        .arg(tree.join("src/test/regress/regress.c")))?;
    for name in BORROWED {
        let from = installed_libraries.join(name);
        fs::copy(&from, libraries.join(name))
            .with_context(|| format!("copy {} (PostgreSQL's)", from.display()))?;
    }
    Ok(Source { version, major, programs, installed_libraries, tree, libraries })
}

/// The release in a name like `postgresql-17_17.12.orig.tar.bz2` or `postgresql-16.14.tar.bz2`.
fn release_of(archive: &Path) -> Option<&str> {
    let stem = archive.file_name()?.to_str()?.split_once(".tar")?.0;
    stem.trim_end_matches(".orig").rsplit(['_', '-']).next()
}

/// Builds the source in `cache` unless that was done before, and copies the result into `work`, where PostgreSQL's user
/// can read it. Returns the directory of the programs.
fn build_server(archive: &Path, cache: &Path, work: &Path) -> Result<PathBuf> {
    let (tree, built) = (cache.join("build"), cache.join("postgres"));
    if !built.exists() {
        eprintln!("building it, which takes a few minutes");
        remove(&tree)?;
        fs::create_dir_all(&tree)?;
        let step = |program: &Path| {
            let mut command = Command::new(program);
            // The second path is for the programs below `lib/pgxs`.
            command.current_dir(&tree).env("LD_RUN_PATH", "$ORIGIN/../lib:$ORIGIN/../../../..");
            // PostgreSQL's makefiles generate their headers only at the top level.
            command.env_remove("MAKELEVEL").env_remove("MAKEFLAGS");
            command
        };
        run(step("tar".as_ref()).args(["--strip-components=1", "-xf"]).arg(archive))?;
        run(step(&tree.join("configure"))
            .args(["--prefix=/postgres", "--disable-rpath", "CFLAGS=-O1"])
            .args(["--without-icu", "--without-readline", "--without-zlib"]))
        .context("configure PostgreSQL; it needs bison, flex and perl")?;
        let jobs = format!("-j{}", std::thread::available_parallelism()?);
        run(step("make".as_ref()).args(["-s", &jobs, "world-bin"]))?;
        let destination = format!("DESTDIR={}", tree.join("installed").display());
        run(step("make".as_ref()).args(["-s", "install-world-bin", &destination]))?;
        fs::rename(tree.join("installed/postgres"), &built)?;
        remove(&tree)?;
    }
    run(Command::new("cp").arg("-R").arg(&built).arg(work))?;
    Ok(work.join("postgres/bin"))
}

/// The package's version in `postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)`.
fn package_version(said: &str) -> Option<&str> {
    said.split_whitespace().nth(4)?.strip_suffix(')')
}

/// Where a package has its programs, below the root.
fn package_bin(major: u32) -> String {
    format!("usr/lib/postgresql/{major}/bin")
}

/// Fills `cache/name` unless it exists. Only what was fetched whole gets that name.
fn fetch_once(cache: &Path, name: &str, fetch: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let (fetched, draft) = (cache.join(name), cache.join("draft"));
    if !fetched.exists() {
        remove(&draft)?;
        fs::create_dir_all(&draft).with_context(|| format!("create {}", draft.display()))?;
        fetch(&draft)?;
        fs::rename(&draft, &fetched)?;
    }
    Ok(())
}

/// Fetches the files of the installed version, or else of the newest one for which they can be had. Returns that version.
fn fetch_newest(cache: &Path, major: u32, installed: &str) -> Result<String> {
    let listed =
        output(Command::new("apt-cache").args(["madison", &format!("postgresql-{major}")]))?;
    let others = listed.lines().filter_map(|line| Some(line.split('|').nth(1)?.trim()));
    let mut failures = Vec::new();
    for version in [installed].into_iter().chain(others.filter(|other| *other != installed)) {
        match fetch_once(cache, version, |into| fetch(into, major, version)) {
            Ok(()) => return Ok(version.to_owned()),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    bail!("{}", failures.join("\n"))
}

/// Unpacks the server's and the clients' packages into `work`. Returns the directory of the programs.
fn unpack_server(cache: &Path, major: u32, version: &str, work: &Path) -> Result<PathBuf> {
    let root = work.join("packages");
    for package in [format!("postgresql-{major}"), format!("postgresql-client-{major}")] {
        let file = || {
            find(cache, |name| name.starts_with(&format!("{package}_")) && name.ends_with(".deb"))
        };
        if file().is_err() {
            apt_get(cache, &[], &["download"], &format!("{package}={version}"))?;
        }
        run(Command::new("dpkg-deb").arg("-x").arg(file()?).arg(&root))?;
    }
    Ok(root.join(package_bin(major)))
}

/// Fetches the headers (which would bring a whole compiler if installed) and the source, the latter from an index of our
/// own if the system's lists name none.
fn fetch(into: &Path, major: u32, version: &str) -> Result<()> {
    apt_get(into, &[], &["download"], &format!("postgresql-server-dev-{major}={version}"))?;
    let server = format!("postgresql-{major}");
    let exact = format!("{server}={version}");
    if apt_get(into, &[], &SOURCE, &exact).is_ok() {
        return Ok(());
    }
    let list = source_list(&output(Command::new("apt-cache").args(["policy", &server]))?);
    ensure!(
        !list.is_empty(),
        "no archive is known that {server} comes from; run `apt-get update` as root"
    );
    fetch_source(into, &list, &[exact])
}

fn fetch_from_other_suites(into: &Path, server: &str) -> Result<()> {
    let list = OTHER_SUITES
        .map(|(archive, suite)| format!("deb-src http://deb.debian.org/{archive} {suite} main\n"));
    fetch_source(into, &list.concat(), &OTHER_SUITES.map(|(_, suite)| format!("{server}/{suite}")))
}

const SOURCE: [&str; 2] = ["source", "--download-only"];

/// Fetches the first of these source packages that the archives in `list` have.
fn fetch_source(into: &Path, list: &str, packages: &[String]) -> Result<()> {
    let index = into.join("index");
    let options = own_index(&index, list)?;
    run(Command::new("apt-get").args(&options).args(["-qq", "update"]))
        .context("fetch the index of Debian's sources")?;
    let mut failures = Vec::new();
    for package in packages {
        match apt_get(into, &options, &SOURCE, package) {
            Ok(()) => return remove(&index),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    bail!("{}", failures.join("\n"))
}

fn apt_get(into: &Path, options: &[String], arguments: &[&str], package: &str) -> Result<()> {
    let mut apt = Command::new("apt-get");
    run(apt.current_dir(into).args(options).arg("-qq").args(arguments).arg(package))
        .with_context(|| format!("fetch {package} (`apt-get update` as root may be needed)"))
}

/// Options with which `apt-get` uses the archives in `list`.
fn own_index(index: &Path, list: &str) -> Result<Vec<String>> {
    for dir in ["state/lists/partial", "cache/archives/partial"] {
        fs::create_dir_all(index.join(dir))?;
    }
    let file = index.join("sources.list");
    fs::write(&file, list).with_context(|| format!("write {}", file.display()))?;
    let option = |name: &str, value: &str| ["-o".to_owned(), format!("{name}={value}")];
    let path = |below: &str| index.join(below).display().to_string();
    let options = [
        option("Dir::Etc::SourceList", &path("sources.list")),
        option("Dir::Etc::SourceParts", "-"),
        option("Dir::State", &path("state")),
        option("Dir::State::status", "/var/lib/dpkg/status"),
        option("Dir::Cache", &path("cache")),
        // Otherwise a user is taken who cannot write here.
        option("APT::Sandbox::User", "root"),
    ];
    Ok(options.into_iter().flatten().collect())
}

/// The `deb-src` lines for the archives in what `apt-cache policy` says.
fn source_list(policy: &str) -> String {
    let mut lines: Vec<String> = policy
        .lines()
        .filter_map(|line| {
            let mut words = line.split_whitespace().skip(1);
            let (address, suite) = (words.next()?, words.next()?);
            let (suite, component) = suite.rsplit_once('/')?;
            let archive = address.contains("://") && line.ends_with("Packages");
            archive.then(|| format!("deb-src {address} {suite} {component}\n"))
        })
        .collect();
    lines.sort();
    lines.dedup();
    lines.concat()
}

/// The file of a directory whose name fits.
fn find(dir: &Path, fits: impl Fn(&str) -> bool) -> Result<PathBuf> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(&fits) {
            return Ok(entry.path());
        }
    }
    bail!("{} lacks a file; remove the directory, it is fetched again", dir.display())
}

fn remove(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

fn run(command: &mut Command) -> Result<()> {
    output(command).map(drop)
}

/// What a program prints; it must succeed.
fn output(command: &mut Command) -> Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("run {}", command.get_program().display()))?;
    if !output.status.success() {
        bail!(
            "{} ended with {}: {}",
            command.get_program().display(),
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_names_its_release() {
        assert_eq!(release_of("/a_b/postgresql-17_17.12.orig.tar.bz2".as_ref()), Some("17.12"));
        assert_eq!(release_of("/a_b/postgresql-16.14.tar.bz2".as_ref()), Some("16.14"));
    }

    #[test]
    fn a_packaged_server_names_its_package() {
        let said = "postgres (PostgreSQL) 15.20 (Debian 15.20-0+deb12u1)\n";
        assert_eq!(package_version(said), Some("15.20-0+deb12u1"));
        assert_eq!(package_version("postgres (PostgreSQL) 18.6\n"), None);
    }

    #[test]
    fn sources_are_sought_where_the_server_came_from() {
        let policy = "postgresql-15:\n  Installed: 15.18\n  Version table:\n     15.20 500\n        \
             500 http://deb.debian.org/debian-security bookworm-security/main amd64 Packages\n \
             *** 15.18 500\n        500 http://deb.debian.org/debian bookworm/main amd64 Packages\n        \
             100 /var/lib/dpkg/status\n";
        assert_eq!(
            source_list(policy),
            "deb-src http://deb.debian.org/debian bookworm main\n\
             deb-src http://deb.debian.org/debian-security bookworm-security main\n"
        );
    }
}
