//! Options of the daemon beyond [`ComputeConfig`](crate::ComputeConfig), all of which have defaults.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use pgwal::Version;

use crate::server::programs;

/// A process runs one daemon. Its options are here because `Host` and `ComputeConfig` are released structs with
/// public fields, to which none can be added.
static CURRENT: Mutex<Option<ComputeOptions>> = Mutex::new(None);

/// Further options; begin with `ComputeOptions::default()`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ComputeOptions {
    /// The operator's `pg_ident.conf`. Without it, the one beside the operator's `pg_hba.conf` is used if it exists.
    pub ident: Option<PathBuf>,
    /// Locale of a new volume's databases; `C.UTF-8` by default.
    pub locale: Option<String>,
    /// Their encoding; by default the locale's.
    pub encoding: Option<String>,
    /// Their ICU locale, which makes ICU their collation provider.
    pub icu_locale: Option<String>,
    /// A writer neither fetches the volume's working set nor saves its own.
    pub no_prewarm: bool,
    /// Least time between two saves of the working set; a minute by default.
    pub working_set_interval: Option<Duration>,
    /// PostgreSQL's major version for a new volume; by default that of the configured programs.
    pub pg_version: Option<Version>,
    /// Whether a new volume has data checksums; by default as `initdb` decides.
    pub data_checksums: Option<bool>,
    /// As a replica, the instance forwards its clients' writes to the writer.
    pub write_forwarding: bool,
    /// The installation, once the volume has been found.
    pub(crate) installation: Option<types::ClusterId>,
    /// The preload library, which gives `initdb` a name for a user without an account.
    pub(crate) shim: Option<PathBuf>,
}

impl ComputeOptions {
    /// Makes these the options of this process's daemon.
    pub(crate) fn install(&self) {
        *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.clone());
    }

    /// The options of this process's daemon.
    pub(crate) fn current() -> ComputeOptions {
        CURRENT.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_default()
    }

    /// Whether any option for a new volume was given.
    #[must_use]
    pub fn chooses_locale(&self) -> bool {
        self.locale.is_some() || self.encoding.is_some() || self.icu_locale.is_some()
    }

    /// The argument for data checksums that the `initdb` in this directory needs, if any.
    pub(crate) fn checksum_argument(&self, pg_bin: &Path) -> anyhow::Result<Option<&'static str>> {
        Ok(match self.data_checksums {
            Some(true) => Some("--data-checksums"),
            Some(false) if programs::release(pg_bin)?.version >= Version::V18 => {
                Some("--no-data-checksums")
            }
            _ => None,
        })
    }

    /// `initdb`'s arguments for locale and encoding.
    #[must_use]
    pub fn initdb_arguments(&self) -> Vec<String> {
        let is_utf8 = |name: &str| {
            let name = name.replace(['-', '_'], "");
            name.eq_ignore_ascii_case("utf8") || name.eq_ignore_ascii_case("unicode")
        };
        // `C.UTF-8` goes with one encoding only; `C` goes with any, and by itself would mean `SQL_ASCII`.
        let default = if self.encoding.as_deref().is_none_or(is_utf8) { "C.UTF-8" } else { "C" };
        let locale = self.locale.as_deref().unwrap_or(default);
        let is_plain = ["C", "POSIX", "C.UTF-8"].contains(&locale);
        let encoding = self.encoding.as_deref().or(is_plain.then_some("UTF8"));
        let mut arguments = vec![format!("--locale={locale}")];
        arguments.extend(encoding.map(|encoding| format!("--encoding={encoding}")));
        if let Some(icu) = &self.icu_locale {
            arguments.extend(["--locale-provider=icu".to_owned(), format!("--icu-locale={icu}")]);
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locale_or_an_encoding_alone_gets_a_partner_that_fits() {
        let arguments = |locale: Option<&str>, encoding: Option<&str>| {
            let (locale, encoding) = (locale.map(Into::into), encoding.map(Into::into));
            ComputeOptions { locale, encoding, ..Default::default() }.initdb_arguments().join(" ")
        };
        assert_eq!(arguments(None, None), "--locale=C.UTF-8 --encoding=UTF8");
        assert_eq!(arguments(None, Some("utf-8")), "--locale=C.UTF-8 --encoding=utf-8");
        assert_eq!(arguments(None, Some("LATIN1")), "--locale=C --encoding=LATIN1");
        assert_eq!(arguments(Some("C"), None), "--locale=C --encoding=UTF8");
        assert_eq!(arguments(Some("de_DE.iso88591"), None), "--locale=de_DE.iso88591");
    }
}
