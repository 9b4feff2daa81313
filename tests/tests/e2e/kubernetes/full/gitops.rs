//! An installation's whole life by `helm template | kubectl apply`, which has no `lookup`, hooks or history.

use anyhow::{Result, ensure};
use tests::Ledger;
use tests::cluster::PATIENCE;
use tests::cluster::kubernetes::Nodes;
use tests::cluster::systemd::eventually;

use super::{
    CHART, LAST_CHART, OLD_CHART, OLD_RELEASE, SIXFOLD, Step, databases, installed, observers,
    refused,
};
use crate::upgrade::Release;

/// The test's Prometheus is outside the pods' network.
const VALUES: &str = "backup.claim=backup,import.namespaces={default},operator.replicas=1,monitoring.allowFrom[0].ipBlock.cidr=10.9.0.1/32";
const KEY: &str = "encryption.keySecret=key";
const SHOP: &str = "instances: 2, routers: 1, passwordSecret: {name: passwords}";
const DECLARED: &str = r"source: {existingBackup: Restore}, pooler: {}, hba: [host app web all reject],
    roles: [{name: web, login: true, passwordSecret: {name: passwords, key: web}}],
    databases: [{name: site, owner: web, extensions: [{name: vector}]}],
    snapshots: [{name: often, schedule: '* * * * *', keep: 2}]";
const LASTING_PODS: &str = "kubectl get pods -A -l 'app.kubernetes.io/component notin (api,operator)' -o 'jsonpath={.items[*].metadata.uid}'";

const UNDER_THE_LEDGER: &[Step] = &[
    ("the upgrade from the last release", upgrades),
    ("roles and a pooler", declares),
    ("harmful changes before encryption", refuses_values),
    ("encryption, while a cluster is created", encrypts),
    ("harmful changes of the key", refuses_keys),
    ("fewer nodes", drains),
    ("an empty disk under a stopped cluster", replaces_a_disk),
    ("a password changed with SQL", databases::notices_a_dead_uri),
    ("blue/green", databases::upgrades_beside),
    ("a logical import and an upgrade in place", databases::imports_and_upgrades),
    ("Helm's and Argo CD's view", observers::judge_health),
    ("network policies", observers::are_kept_out),
    ("Prometheus", observers::scrape),
    ("re-created objects", recreates),
    ("scheduled snapshots", keeps_snapshots),
];

#[test]
#[ignore = "needs root and builds the image; run `make test-kubernetes`"]
fn the_same_manifests_lead_through_an_upgrade_harmful_changes_and_a_total_loss() -> Result<()> {
    let nodes = &super::start(&[OLD_RELEASE, Release::LAST])?;
    nodes.inside(|| {
        nodes.step("the installation", || {
            apply(nodes, LAST_CHART, "")?;
            nodes.sh("kubectl wait crd --all --for condition=Established
                kubectl create secret generic passwords --from-literal password=first --from-literal web=second")?;
            nodes.apply("Cluster", "shop", SHOP)?;
            nodes.reconciled("shop")
        })?;
        Ledger::create(&mut nodes.connect("shop")?)?;
        let ledger = Ledger::connecting(&nodes.login("shop")?, 0, 1).paced();
        for (name, step) in UNDER_THE_LEDGER {
            nodes.step(name, || step(nodes).and_then(|()| ledger.wait_for_progress(20, PATIENCE)))?;
        }
        let promises = ledger.stop();
        nodes.step("the loss of everything", || loses(nodes))?;
        nodes.step("the same manifests", || {
            recovers(nodes)?;
            promises.verify(&mut nodes.connect("shop")?).map(drop)
        })
    })
}

fn render(chart: &str, values: &str) -> String {
    format!("helm template sixfold {chart} -n sixfold --no-hooks --set '{VALUES},{values}'")
}

fn apply(nodes: &Nodes, chart: &str, values: &str) -> Result<String> {
    nodes.sh(&format!("{} | kubectl -n sixfold apply -f -", render(chart, values)))
}

fn upgrades(nodes: &Nodes) -> Result<()> {
    apply(nodes, CHART, "")?;
    super::upgraded(nodes)
}

fn declares(nodes: &Nodes) -> Result<()> {
    nodes.apply("Cluster", "shop", &format!("{SHOP}, {DECLARED}"))?;
    nodes.reconciled("shop")?;
    let ask = |database| {
        nodes.sh(&format!("psql -XAt postgres://web:second@shop-pooled-writer/{database}?sslmode=require -c \"select '[1]'::vector\""))
    };
    ensure!(eventually(|| ask("site"))? == "[1]");
    refused(ask("app"), "FATAL")
}

/// `is_denied` if the API server can tell. No pod is replaced, and `good` values end the refusal.
fn refuses(nodes: &Nodes, good: &str, changes: &[(&str, &str, bool, &str)]) -> Result<()> {
    let pods = "kubectl get pods -A -o 'jsonpath={.items[*].metadata.uid}'";
    let before = nodes.sh(pods)?;
    for (chart, values, is_denied, text) in changes {
        let applied = apply(nodes, chart, values);
        if *is_denied {
            refused(applied, text)?
        } else {
            drop(applied?)
        }
        nodes.shows("shop", text)?;
    }
    apply(nodes, CHART, good)?;
    installed(nodes)?;
    nodes.until(pods, &before)
}

fn refuses_values(nodes: &Nodes) -> Result<()> {
    refuses(
        nodes,
        "",
        &[
            (OLD_CHART, "", true, "an earlier release cannot open"),
            (CHART, "backup.claim=", true, "would turn backup off"),
            (CHART, "backup.claim=other", true, "set backup.movedFrom=backup"),
            (CHART, "zones={zone-a,zone-b,zone-d}", true, "the storage volumes are in"),
            (CHART, "etcd.external.prefix=/other", true, "cannot move to another etcd"),
            (CHART, "topologyKey=kubernetes.io/os", false, "does not separate"),
            (CHART, &format!("image.tag={OLD_RELEASE}"), false, "correct image.tag"),
        ],
    )
}

/// Every storage pod gets a new address while the new cluster's `initdb` is held.
fn encrypts(nodes: &Nodes) -> Result<()> {
    nodes.apply("Cluster", "old", databases::OLD)?;
    let pid = nodes.sh("for _ in {1..600}; do
            kubectl exec old-1 -- timeout 60 sh -c 'until pid=$(pidof initdb); do sleep 0.05; done; kill -STOP $pid; echo $pid' && exit
            kubectl wait sfc/old --for condition=Ready=false --timeout 30s >&2; sleep 0.1
        done")?;
    apply(nodes, CHART, &format!("{KEY},storage.nodesPerZone=3"))?;
    installed(nodes)?;
    nodes.sh(&format!("kubectl exec old-1 -- sh -c 'kill -CONT {pid}'"))?;
    nodes.reconciled("old")
}

fn refuses_keys(nodes: &Nodes) -> Result<()> {
    nodes.sh(r#"kubectl -n sixfold create secret generic wrong --from-literal "master.key=$(openssl rand -hex 32)""#)?;
    refuses(
        nodes,
        &format!("{KEY},storage.nodesPerZone=3"),
        &[
            (CHART, "", true, "encryption.keySecret must stay set"),
            (CHART, "encryption.keySecret=wrong", false, "add the old key"),
        ],
    )
}

/// A new cluster has copies on the third nodes.
fn drains(nodes: &Nodes) -> Result<()> {
    let segments = format!(
        "{SIXFOLD} node list --json | jq '[.nodes[] | select(.name | endswith(\"2\")) | .segments] | add'"
    );
    nodes.sh(&format!("{SIXFOLD} cluster create other"))?;
    ensure!(nodes.sh(&segments)? != "0");
    apply(nodes, CHART, KEY)?;
    nodes.sh("kubectl -n sixfold wait pod/sixfold-storage-{a,b,c}-2 --for delete --timeout 5m")?;
    ensure!(nodes.sh(&segments)? == "0", "a pod has gone with its copies");
    installed(nodes)
}

fn replaces_a_disk(nodes: &Nodes) -> Result<()> {
    nodes.apply("Cluster", "old", &format!("{}, stopped: true", databases::OLD))?;
    nodes.shows("old", r#""state":"Stopped""#)?;
    nodes.sh("kubectl -n sixfold delete {pvc/data-,pod/}sixfold-storage-a-0")?;
    eventually(|| nodes.sh("kubectl -n sixfold get pod/sixfold-storage-a-0 | grep ' 1/1 '"))?;
    let state = nodes.sh(&format!(
        r#"{SIXFOLD} status --detail --volume default--old | awk '$1 == 0 && $2 == "a0" {{print $NF}}'"#
    ))?;
    ensure!(state == "healthy", "the pod is ready, and its copy is {state}");
    nodes.apply("Cluster", "old", databases::OLD)?;
    nodes.reconciled("old")
}

fn recreates(nodes: &Nodes) -> Result<()> {
    let before = nodes.sh(LASTING_PODS)?;
    let mut session = nodes.connect("shop")?;
    refused(
        nodes.sh(&format!("{} | kubectl -n sixfold delete -f -", render(CHART, KEY))),
        "delete the Clusters first",
    )?;
    nodes.until("kubectl -n sixfold get pods -l app.kubernetes.io/component=api -o name", "")?;
    session.batch_execute("create table without_chart ()")?;
    apply(nodes, CHART, KEY)?;
    nodes.sh("kubectl -n sixfold rollout status deploy/sixfold-api --timeout 3m")?;
    eventually(|| nodes.sh(&format!("{SIXFOLD} cluster list")))?;
    installed(nodes)?;
    ensure!(nodes.sh(LASTING_PODS)? == before, "pods were replaced");
    Ok(session.batch_execute("drop table without_chart")?)
}

fn keeps_snapshots(nodes: &Nodes) -> Result<()> {
    nodes.sh("[ $(kubectl get events --field-selector involvedObject.kind=Snapshot,reason=Available -o name | wc -l) -gt 2 ]")?;
    nodes.until("kubectl get sfs -o name | wc -l", "2")?;
    nodes.until(&format!("{SIXFOLD} snapshot list --volume default--shop | grep -c often"), "2")
}

/// Only the backup, the master key and one `Snapshot` are left.
fn loses(nodes: &Nodes) -> Result<()> {
    nodes.apply("Snapshot", "last", "cluster: shop")?;
    nodes.sh(
        "kubectl wait sfs/last --for condition=Ready --timeout 3m
        kubectl -n sixfold delete deploy/sixfold-operator --cascade=foreground
        kubectl get sfc,sfs -o name | xargs kubectl patch --type merge -p 'metadata: {finalizers: null}'
        kubectl delete sfc --all; kubectl delete sfs -l sixfold.io/schedule
        kubectl delete namespace/sixfold pv/backup --wait=false
        kubectl delete pods -A --all --grace-period 1
        kubectl wait namespace/sixfold pv/backup --for delete --timeout 5m"
    )?;
    nodes.prepare()
}

fn recovers(nodes: &Nodes) -> Result<()> {
    apply(nodes, CHART, KEY)?;
    nodes.apply("Cluster", "old", "")?;
    declares(nodes)?;
    nodes.shows("old", "BackupExists")?;
    nodes.apply(
        "Cluster",
        "old",
        "source: {existingBackup: Ignore, restore: {cluster: shop, snapshot: last}}",
    )?;
    nodes.reconciled("old")?;
    nodes.connect("old")?.batch_execute("table ledger_b")?;
    nodes.sh("kubectl label sfs/last look=again; sleep 2; kubectl wait sfs/last --for condition=Ready --timeout 0")?;
    nodes.sh(r#"kubectl wait sfc/shop --for condition=Archiving --timeout 3m; ls "$DIR"/backup/sixfold/installations/*/owner"#).map(drop)
}
