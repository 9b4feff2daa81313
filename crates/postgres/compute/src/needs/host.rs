//! Tries requirements on this host (D283).

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use daemon::fitness::Probe;
use registry::fitness::{Kind, Lack, Requirement};

use crate::activation::{find_library, library_directory};
use crate::server::process::{Server, ServerConfig};
use crate::server::{minors, programs};

/// Names of collation libraries.
pub(super) const GLIBC: &str = "glibc";
pub(super) const ICU: &str = "ICU";
/// The default of `dynamic_library_path`.
pub(super) const LIBDIR: &str = "$libdir";
const LOCALES: &str = "/usr/lib/locale";
const ARCHIVE: &str = "/usr/lib/locale/locale-archive";

/// The requirements that a new server from the programs in `bin` would find unmet. What cannot be told is not lacking.
#[must_use]
pub fn lacks(bin: &Path, requirements: &[Requirement]) -> Vec<Lack> {
    let libdir = LazyCell::new(|| library_directory(bin));
    let sharedir = LazyCell::new(|| output(Command::new(bin.join("pg_config")).arg("--sharedir")));
    let lack = |wanted: &Requirement| {
        let name = wanted.name.as_str();
        match wanted.kind {
            Kind::Locale => (!has_locale(bin, name)?).then(|| wanted.missing()),
            Kind::CollationLibrary => {
                let found = match name {
                    GLIBC => glibc_version()?,
                    ICU => icu_version(&bin.join("postgres"))?,
                    _ => return None,
                };
                (found != wanted.version).then(|| wanted.found_as(&found))
            }
            Kind::Library => {
                let path = if wanted.search_path.is_empty() { LIBDIR } else { &wanted.search_path };
                find_library(name, libdir.as_ref()?, path).is_none().then(|| wanted.missing())
            }
            Kind::Extension => {
                wanted.unless_at_least(&extension_version(sharedir.as_ref()?, name)?)
            }
            Kind::Release => wanted.unless_at_least(&release(bin)?.version),
            Kind::Unknown => None,
        }
    };
    requirements.iter().filter_map(lack).collect()
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.current_dir("/").stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

fn release(bin: &Path) -> Option<Requirement> {
    let release = programs::release(bin).ok()?;
    Some(Requirement::new(Kind::Release, "PostgreSQL", &minors::name(release)))
}

/// With `-C`, PostgreSQL checks its settings and exits. The C library remembers a locale that it has not found, so this
/// process could not ask twice.
fn has_locale(bin: &Path, name: &str) -> Option<bool> {
    let accepts = |name: &str| {
        let mut command = Command::new(bin.join("postgres"));
        command.args(["-C", "port", "-D", "/proc/self", "--config-file=/dev/null", "-c"]);
        output(command.arg(format!("lc_time={name}"))).is_some()
    };
    // A path would have an agent's process load a user's file.
    if name.contains(['/', '\0']) {
        return None;
    }
    if accepts(name) { Some(true) } else { accepts("C").then_some(false) }
}

/// The installed one, which a process that has run for long may not have.
fn glibc_version() -> Option<String> {
    let answer = output(Command::new("getconf").arg("GNU_LIBC_VERSION"))?;
    answer.strip_prefix("glibc ").map(str::to_owned)
}

/// The major version of ICU that a server's program is linked with, which is in the names of its functions.
pub(super) fn icu_version(program: &Path) -> Option<String> {
    let imports = daemon::imports_of(program).ok()??;
    let is_it = |name: &&String| name.starts_with("ucol_getVersion");
    match imports.iter().find(is_it) {
        Some(name) => name.strip_prefix("ucol_getVersion_").map(str::to_owned),
        None => Some("none".to_owned()),
    }
}

/// The version in an extension's control file.
fn extension_version(sharedir: &str, name: &str) -> Option<String> {
    let file = (!name.contains('/')).then(|| format!("{sharedir}/extension/{name}.control"))?;
    let text = fs::read(file).ok()?;
    String::from_utf8_lossy(&text).lines().find_map(|line| {
        let (key, value) = line.split('#').next()?.split_once('=')?;
        (key.trim() == "default_version").then(|| value.trim().trim_matches('\'').to_owned())
    })
}

/// The C library's archive of locales at one moment.
#[derive(Default)]
struct Archive {
    /// `None` if there is no such file.
    stamp: Option<(u64, i64, i64)>,
    names: BTreeSet<String>,
}

impl Archive {
    fn stamp() -> Option<(u64, i64, i64)> {
        fs::metadata(ARCHIVE).ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
    }

    /// `None` if it cannot be read, or is not used.
    fn read() -> Option<Archive> {
        if std::env::var_os("LOCPATH").is_some_and(|path| !path.is_empty()) {
            return None;
        }
        let Some(stamp) = Archive::stamp() else { return Some(Archive::default()) };
        let names = output(Command::new("localedef").arg("--list-archive"))?;
        Some(Archive { stamp: Some(stamp), names: names.lines().map(str::to_owned).collect() })
    }
}

/// A locale's name as the C library stores it: `sv_SE.utf8` for `sv_SE.UTF-8`.
fn stored_name(name: &str) -> String {
    let Some((language, rest)) = name.split_once('.') else { return name.to_owned() };
    let (codeset, modifier) = rest.split_at(rest.find('@').unwrap_or(rest.len()));
    let codeset: String = codeset.chars().filter(char::is_ascii_alphanumeric).collect();
    let prefix = if codeset.bytes().all(|byte| byte.is_ascii_digit()) { "iso" } else { "" };
    format!("{language}.{prefix}{}{modifier}", codeset.to_ascii_lowercase())
}

/// This host, as an instance's server sees it.
pub(crate) struct ServerProbe {
    config: ServerConfig,
    /// The last server, and the archive when that was first seen. It has opened the archive once and for all.
    started: Option<(u32, Option<Archive>)>,
}

impl ServerProbe {
    pub fn new(config: ServerConfig) -> ServerProbe {
        ServerProbe { config, started: None }
    }
}

impl Probe for ServerProbe {
    fn server(&mut self) -> Option<u32> {
        let pid = Server::running(&self.config).ok()??.pid();
        if self.started.as_ref().is_none_or(|(known, _)| *known != pid) {
            self.started = Some((pid, Archive::read()));
        }
        Some(pid)
    }

    fn release(&mut self) -> Option<Requirement> {
        release(&self.config.pg_bin)
    }

    fn lacks(&mut self, server: Option<u32>, requirements: &[Requirement]) -> Vec<Lack> {
        let mut found = lacks(&self.config.pg_bin, requirements);
        let before = self.started.as_ref().filter(|(pid, _)| Some(*pid) == server);
        let before = before.and_then(|(_, archive)| archive.as_ref());
        let Some(before) = before.filter(|before| before.stamp != Archive::stamp()) else {
            return found;
        };
        let now = LazyCell::new(|| Archive::read().unwrap_or_default());
        let is_too_new = |wanted: &&Requirement| {
            let name = stored_name(&wanted.name);
            wanted.kind == Kind::Locale
                && !before.names.contains(&name)
                && now.names.contains(&name)
                && !PathBuf::from(LOCALES).join(&name).exists()
        };
        found.extend(requirements.iter().filter(is_too_new).map(Requirement::after_restart));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locales_name_is_spelled_as_in_the_archive() {
        let names = ["sv_SE.UTF-8", "de_DE.8859-15@euro", "sv_SE", "a."].map(stored_name);
        assert_eq!(names, ["sv_SE.utf8", "de_DE.iso885915@euro", "sv_SE", "a.iso"]);
    }

    #[test]
    fn each_kind_of_requirement_is_tried_on_a_real_installation() {
        let (bin, _) = programs::choose(None, None).expect("PostgreSQL is installed");
        let glibc = glibc_version().expect("the GNU C library");
        let icu = icu_version(&bin.join("postgres")).expect("a program");
        let met = [
            (Kind::Locale, "C.UTF-8", ""),
            (Kind::Locale, "/etc/passwd", ""),
            (Kind::CollationLibrary, GLIBC, &glibc),
            (Kind::CollationLibrary, ICU, &icu),
            (Kind::Library, "$libdir/plpgsql", ""),
            (Kind::Extension, "plpgsql", "1.0"),
            (Kind::Release, "PostgreSQL", "15.0"),
        ];
        let unmet = [
            (Kind::Locale, "xx_YY.UTF-8", ""),
            (Kind::CollationLibrary, GLIBC, "2.17"),
            (Kind::CollationLibrary, ICU, "50"),
            (Kind::Library, "$libdir/nowhere", ""),
            (Kind::Extension, "plpgsql", "1.1"),
            (Kind::Release, "PostgreSQL", "99.1"),
        ];
        let all = met.iter().chain(&unmet);
        let all: Vec<_> = all.map(|(kind, name, at)| Requirement::new(*kind, name, at)).collect();
        let found: Vec<_> = lacks(&bin, &all).into_iter().map(|lack| lack.requirement).collect();
        assert_eq!(found, all[met.len()..]);
        assert_eq!(lacks(Path::new("/nonexistent"), &all[met.len()..][..1]), []);
    }
}
