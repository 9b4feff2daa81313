//! After a loss of power everything comes back unaided, has all that was acknowledged, and frees what the crash left.
//!
//! Reading order: `site` (the machines), `ledger` (the client), `cuts` (what a seed does), `checks`.

mod checks;
mod cuts;
mod ledger;
mod site;

use anyhow::{Context as _, Result};
use tests::faults::power::FileSystem;

use self::site::{Engine, Layout, Setup, Site};

#[test]
fn a_new_cluster_comes_back_with_its_commits_and_repairs_and_frees_what_a_crash_leaves()
-> Result<()> {
    let setup =
        Setup { file_system: FileSystem::Xfs, engine: Engine::PostgreSql, is_encrypted: true };
    Site::run(setup, Layout::Development, |site| {
        site.complete_setup()?;
        site.cut(&[0])?;
        site.boot(&[0])?;
        let pair = "cd /run/disk/dev/instances/writer/pgdata; set -- server.key server.crt";
        site.on(0, &format!(r#"{pair}; test -s "$1"; test -s "$2""#))
            .context("the certificate was not durable")?;
        // As a cut leaves them: after release 0.3.0, during `initdb`, and during an upgrade and a drill.
        site.on(0, &format!(r#"{pair}; truncate --size=0 "$@"; cp -a global ../initdb"#))?;
        site.on(0, "mkdir -p /var/tmp/sixfold-{upgrade-0123abcd,0123abcd.verifying}/data")?;
        site.start_services(0)?;
        checks::is_back(site)
    })
}

/// 200 cuts, 25 for each setup. `SIXFOLD_TEST_SEEDS` chooses some, or others.
mod full {
    use super::*;

    macro_rules! setups {
        ($($number:literal $name:ident: $file_system:ident $engine:ident $is_encrypted:literal,)*) => {$(
            #[test]
            fn $name() -> Result<()> {
                let (file_system, engine) = (FileSystem::$file_system, Engine::$engine);
                cuts::run($number, Setup { file_system, engine, is_encrypted: $is_encrypted })
            }
        )*};
    }

    setups! {
        0 postgresql_on_xfs_with_encryption: Xfs PostgreSql true,
        1 mariadb_on_ext4_with_encryption: Ext4 MariaDb true,
        2 mariadb_on_xfs_without_encryption: Xfs MariaDb false,
        3 postgresql_on_ext4_without_encryption: Ext4 PostgreSql false,
        4 postgresql_on_xfs_without_encryption: Xfs PostgreSql false,
        5 mariadb_on_ext4_without_encryption: Ext4 MariaDb false,
        6 mariadb_on_xfs_with_encryption: Xfs MariaDb true,
        7 postgresql_on_ext4_with_encryption: Ext4 PostgreSql true,
    }
}
