//! After a loss of power everything comes back unaided, has all that was acknowledged, and frees what the crash left.
//!
//! Reading order: `site` (the machines), `ledger` (the client), `cuts` (what a seed does), `checks`.

mod checks;
mod cuts;
mod ledger;
mod site;

use std::io::IoSlice;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, Result};
use env::{Disk as _, Mode, RealDisk, recipes};
use tests::cluster::session::Engine;
use tests::faults::power::{FileSystem, Machine};

use self::site::{Layout, Setup, Site};

#[test]
fn a_new_cluster_comes_back_with_its_commits_and_repairs_and_frees_what_a_crash_leaves()
-> Result<()> {
    let setup = Setup {
        file_system: FileSystem::Xfs,
        engine: Engine::PostgreSql,
        is_encrypted: true,
        mysql: None,
    };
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

#[test]
fn finished_files_hold_no_space_beyond_their_end_on_xfs() -> Result<()> {
    const MEGABYTES: u64 = 4;
    if !FileSystem::Xfs.is_available() {
        return Ok(());
    }
    let scratch = tempfile::tempdir()?;
    let (image, network) = (scratch.path().join("disk"), "/proc/self/ns/net".to_owned());
    let machine = Machine::new(FileSystem::Xfs, image, scratch.path(), network)?;
    let (log, pages) = (machine.disk_path()?.join("log"), machine.disk_path()?.join("pages"));
    // Through the page cache, as beside commits.
    let write: recipes::Write<'_> =
        &|file, at, zeros| file.write_at_leisure(at, &[IoSlice::new(zeros)], 0);
    let _log = recipes::create_zeroed(&RealDisk, &log, MEGABYTES << 20, write)?;
    let file = RealDisk.open(&pages, Mode::Create)?;
    for megabyte in 0..MEGABYTES {
        file.write_at(megabyte << 20, &[IoSlice::new(&vec![1; 1 << 20])])?;
    }
    recipes::publish(&RealDisk, &pages, &*file)?;
    for path in [log, pages] {
        assert_eq!(path.metadata()?.blocks() * 512, MEGABYTES << 20, "{}", path.display());
    }
    Ok(())
}

/// 250 cuts, 25 for each setup. `SIXFOLD_TEST_SEEDS` chooses some, or others.
mod full {
    use super::*;

    macro_rules! setups {
        ($($number:literal $name:ident: $file_system:ident $engine:ident $is_encrypted:literal $($series:literal)?,)*) => {$(
            #[test]
            fn $name() -> Result<()> {
                let (file_system, engine) = (FileSystem::$file_system, Engine::$engine);
                let mysql = [$($series)?].first().copied();
                cuts::run($number, Setup { file_system, engine, is_encrypted: $is_encrypted, mysql })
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
        8 mysql_8_on_ext4_with_encryption: Ext4 MariaDb true "8.4",
        9 mysql_9_on_xfs_without_encryption: Xfs MariaDb false "9.7",
    }
}
