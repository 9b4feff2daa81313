//! Steps that change one database through its manifest.

use anyhow::{Result, ensure};
use postgres::error::SqlState;
use tests::Ledger;
use tests::cluster::PATIENCE;
use tests::cluster::kubernetes::Nodes;
use tests::cluster::systemd::eventually;
use tests::hard::value;

use super::SIXFOLD;

pub const OLD: &str = "version: 16, pooler: {}, parameters: {wal_level: logical}, roles: [{name: web}], hba: [host all web all reject]";
const MAJOR: &str = "select current_setting('server_version_num')::int / 10000";

pub fn notices_a_dead_uri(nodes: &Nodes) -> Result<()> {
    nodes.connect("old")?.batch_execute("alter role postgres password 'by hand'")?;
    nodes.shows("old", "LoginFailed")?;
    nodes.sh(r#"kubectl wait sfc/old --for condition=Ready=false --timeout 0
        kubectl patch secret old-app -p '{"stringData": {"password": "by hand"}}'"#)?;
    nodes.reconciled("old")
}

pub fn upgrades_beside(nodes: &Nodes) -> Result<()> {
    let upgrade = |switchover| {
        nodes.apply(
            "Cluster",
            "old",
            &format!(
                "{}, upgrade: {{method: BlueGreen, switchover: {switchover}}}",
                OLD.replace("16", "17")
            ),
        )?;
        nodes.reconciled("old")
    };
    Ledger::create(&mut nodes.connect("old")?)?;
    let mut pooled: postgres::Config = nodes.secret("old-app", "pooled-uri")?.parse()?;
    pooled.hostaddr(nodes.get("service/old-pooled-writer", ".spec.clusterIP")?.parse()?);
    let ledger = Ledger::connecting(&pooled, 0, 2).paced();
    nodes.step("green", || {
        upgrade(false)?;
        let green = nodes.secret("old-app", "uri")?.replace("old-rw", "old-green");
        nodes.until(&format!(r#"psql -XAt {green} -c "{MAJOR}""#), "17")
    })?;
    let run = || nodes.get("pod/old-1-v17", ".status.containerStatuses[0].containerID");
    let before = run()?;
    nodes.step("the switchover", || upgrade(true))?;
    nodes.until(
        "kubectl get pods -l sixfold.io/cluster=old,app.kubernetes.io/component=instance -o name",
        "pod/old-1-v17",
    )?;
    nodes.until(
        &format!("{SIXFOLD} cluster show default--old-old1 --json | jq -r .state"),
        "stopped",
    )?;
    ledger.wait_for_progress(50, PATIENCE)?;
    let promises = ledger.stop();
    promises.verify(&mut nodes.connect("old")?)?;
    ensure!(promises.errors == 0 && run()? == before, "{} errors", promises.errors);
    ensure!(value::<i32>(&mut nodes.connect("old")?, MAJOR)? == 17);
    Ok(())
}

/// From the former blue, which a resource of its name gets.
pub fn imports_and_upgrades(nodes: &Nodes) -> Result<()> {
    nodes.apply("Cluster", "old-old1", "parameters: {wal_level: logical}")?;
    nodes.reconciled("old-old1")?;
    let refusal = nodes.connect("old-old1")?.batch_execute("create table lost ()").err();
    let code = refusal.as_ref().and_then(postgres::Error::code);
    ensure!(code == Some(&SqlState::READ_ONLY_SQL_TRANSACTION), "old blue said {refusal:?}");
    nodes.sh(&format!("{SIXFOLD} volume allow-writes default--old-old1"))?;
    nodes.connect("old-old1")?.batch_execute(
        "alter table ledger_b replica identity full; create table t (n int primary key)",
    )?;
    nodes.sh(&format!("kubectl create secret generic source --from-literal uri={} --dry-run=client -o yaml | kubectl apply -f -", nodes.secret("old-old1-app", "uri")?))?;
    let apply = |more: &str, cutover| {
        let source = format!(
            "{{import: {{uriSecret: {{name: source}}, logical: true, cutover: {cutover}}}}}"
        );
        nodes.apply(
            "Cluster",
            "moved",
            &format!(
                "user: postgres, database: app, deletionPolicy: Delete, source: {source}, {more}"
            ),
        )
    };
    apply("version: 16", false)?;
    nodes.shows("moved", "CaughtUp")?;
    nodes.connect("old-old1")?.batch_execute("insert into t values (7)")?;
    apply("version: 16", true)?;
    nodes.step("the cutover", || nodes.reconciled("moved"))?;
    nodes.sh("kubectl delete sfc/old-old1")?;

    apply("version: 17", true)?;
    nodes.shows("moved", "set spec.upgrade.method")?;
    apply("version: 17, upgrade: {method: InPlace}", true)?;
    nodes.step("the upgrade in place", || nodes.reconciled("moved"))?;
    let mut moved = eventually(|| nodes.connect("moved"))?;
    ensure!([value::<i32>(&mut moved, MAJOR)?, value(&mut moved, "table t")?] == [17, 7]);
    nodes.sh("kubectl delete sfc/moved --timeout 3m").map(drop)
}
