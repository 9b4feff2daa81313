//! `import`, `volume upgrade` and `export`: a stock server's ledger comes through all three with nothing lost.

#[cfg(feature = "suites")]
mod command_line;
#[cfg(feature = "suites")]
pub(crate) mod full;
#[cfg(feature = "suites")]
mod logical;
pub(crate) mod support;

use anyhow::Result;
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to};
use tests::hard::{run, value};
use tests::{Cluster, Ledger, Options};

use support::{Exported, PASSWORD, Running, Source, check_contents};

#[test]
fn a_stock_server_under_a_ledger_is_imported_upgraded_and_exported_with_nothing_lost() -> Result<()>
{
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
    let source = Source::start(&[])?;
    let trigrams = "create extension pg_trgm; create index on marks using gin(mark gin_trgm_ops)";
    run(&mut connect_to(source.port())?, trigrams)?;
    let cluster = Cluster::up(Options::with(&["--group-size", "16MB"]))?;
    let ledger = Ledger::start(source.port(), 0, 2).paced();
    ledger.wait_for_progress(20, PATIENCE)?;

    let import = ["import", "--from", &source.url(), "--replace"];
    Running::start(&cluster, &import)?.kill_after("caught up")?;
    ledger.wait_for_progress(20, PATIENCE)?;
    run(&mut connect_to(source.port())?, support::LATER)?;
    let mut follower = Running::start(&cluster, &import)?;
    follower.wait_for("resuming at")?;
    ledger.wait_for_progress(20, PATIENCE)?;
    let on_stock = ledger.stop();
    cluster.sixfold(&[&import[..], &["--cutover"]].concat())?;
    let said = follower.finish()?;
    assert!(!said.contains(PASSWORD), "{said}");
    let repeated = cluster.try_sixfold(&[&import[..], &["--cutover"]].concat())?;
    crate::backup::assert_refused(repeated, "was already imported");
    assert_eq!(source.slots()?, 0);
    drop(source);

    let mut client = cluster.connect_when_ready()?;
    on_stock.verify(&mut client)?;
    run(&mut client, "commit prepared 'open'")?;
    check_contents(&mut client)?;

    let ledger = Ledger::start(cluster.writer_port(), 10, 2).paced();
    ledger.wait_for_progress(20, PATIENCE)?;
    // With `make test PG=18` there is no later version.
    if !value::<String>(&mut client, "show server_version")?.starts_with("18") {
        let upgraded: Value = serde_json::from_str(
            &cluster.sixfold(&["volume", "upgrade", "main", "--to=18", "--json"])?,
        )?;
        assert_eq!(upgraded["upgraded"]["previous"]["name"], "main.before-2");
    }
    ledger.wait_for_progress(20, PATIENCE)?;
    let on_sixfold = ledger.stop();
    assert!(
        value::<String>(&mut cluster.connect_when_ready()?, "show server_version")?
            .starts_with("18")
    );

    let ledger = Ledger::start(cluster.writer_port(), 20, 1).paced();
    ledger.wait_for_progress(5, PATIENCE)?;
    let exported = Exported::new()?;
    cluster.sixfold(&["export", "--to", &exported.path()])?;
    drop(ledger.stop());
    drop(cluster);
    let mut client = exported.start()?;
    on_stock.verify(&mut client)?;
    on_sixfold.verify(&mut client)?;
    assert_eq!(value::<String>(&mut client, "show full_page_writes")?, "on");
    check_contents(&mut client)
}
