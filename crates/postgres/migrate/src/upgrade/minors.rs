//! Explains a failure of `pg_upgrade` from a release that is older than the database's own minor release (rule M8).
//!
//! A minor release may put something into the catalogs that only the other versions' releases of that day can read.

use compute::server::minors::{first_with_attribute_versions, name, needed_after};
use compute::server::programs::{self, Release};

use crate::programs::Programs;

/// How an older `pg_dump` passes the option on. A newer one leaves it out.
const ATTRIBUTE_VERSION: &str = "SET (pg_attver=";

/// The whole explanation, if the logs of `pg_upgrade` show a known cause of this kind.
pub(super) fn cause(
    old: &Programs<'_>,
    new: &Programs<'_>,
    logs_contain: impl Fn(&str) -> bool,
) -> Option<String> {
    let (found, needed) = (release(new)?, first_with_attribute_versions(new.version));
    if found.minor >= needed.minor || !logs_contain(ATTRIBUTE_VERSION) {
        return None;
    }
    Some(format!(
        "pg_upgrade {} is too old for this database: its tables have the column option pg_attver, which PostgreSQL {} \
         and later add\n{}",
        name(found),
        name(first_with_attribute_versions(old.version)),
        remedy(new, needed)
    ))
}

/// The same for a `pg_dump` whose archive has failed with this output.
pub(crate) fn cause_in_dump(new: &Programs<'_>, output: &str) -> Option<String> {
    let (found, needed) = (release(new)?, first_with_attribute_versions(new.version));
    (found.minor < needed.minor && output.contains(ATTRIBUTE_VERSION)).then(|| {
        format!(
            "pg_dump {} is too old for the source, whose tables have the column option pg_attver\n{}",
            name(found),
            remedy(new, needed)
        )
    })
}

/// A note for any other failure, if the new release is the older one.
pub(super) fn suspicion(old: &Programs<'_>, new: &Programs<'_>) -> Option<String> {
    let (source, found) = (release(old)?, release(new)?);
    let needed = needed_after(source, found)?;
    Some(format!(
        "\nPostgreSQL {} was released before {}, which can be the cause too. {}",
        name(found),
        name(source),
        remedy(new, needed)
    ))
}

fn release(programs: &Programs<'_>) -> Option<Release> {
    programs::release(&programs.bin).ok()
}

fn remedy(new: &Programs<'_>, needed: Release) -> String {
    let version = new.version;
    format!(
        "Update the packages postgresql-{version} and postgresql-client-{version} (the programs in {}) to {} or later on \
         every host, and try again.",
        new.bin.display(),
        name(needed)
    )
}
