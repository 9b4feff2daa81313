//! An installation that Helm manages, with backup and encryption, through faults.

use anyhow::{Context as _, Result, ensure};
use tests::Ledger;
use tests::cluster::PATIENCE;
use tests::cluster::kubernetes::Nodes;
use tests::cluster::systemd::eventually;
use tests::hard::value;

use super::{OLD_CHART, OLD_RELEASE, SIXFOLD, Step};

const MANUAL: &str = include_str!("../../../../../docs/deploy/kubernetes.md");

const UNDER_THE_LEDGER: &[Step] = &[
    ("helm upgrade from earlier formats", upgrades),
    ("helm rollback", refuses_rollback),
    ("the writer's pod", |nodes| nodes.delete_writer("shop")),
    ("a zone's storage pods", |nodes| delete(nodes, "pods -l sixfold.io/zone=a")),
    ("an etcd pod", |nodes| delete(nodes, "pod/sixfold-etcd-0")),
    ("the operator's pods", |nodes| delete(nodes, "pods -l app.kubernetes.io/component=operator")),
    ("the control plane's pods", replaces_the_leader),
    ("a failover without the operator", fails_over_alone),
    ("lost volumes", |nodes| delete(nodes, "{pvc/data-,pod/}sixfold-{etcd-1,storage-b-0}")),
    ("a switchover and a restart", changes),
    ("a drain", drains),
    ("a lost node", loses_a_node),
    ("a backup that fails", shows_the_backup),
];
const AFTERWARDS: &[Step] = &[
    ("a new master key", rotates),
    ("copies", copies),
    ("a refused cutover and a rewind", imports_and_rewinds),
    ("MariaDB, an import and a pause", imports),
    ("a lost control store", recovers),
    ("helm uninstall", reinstalls),
];

#[test]
#[ignore = "needs root and builds the image; run `make test-kubernetes`"]
fn a_ledger_loses_nothing_on_three_nodes() -> Result<()> {
    let nodes = &super::start(&[OLD_RELEASE])?;
    nodes.inside(|| {
        nodes.install_from(OLD_CHART, "")?;
        let first_steps = from_manual("helm install")?.replace("helm install", "# ").replace("psql", "psql -Atc 'select 6 * 7'");
        ensure!(nodes.sh(&first_steps)?.ends_with("\n42"));
        whole(nodes)?;
        nodes.sh(&format!(
            r#"echo '{}' > "$DIR/ca.crt"; export PGSSLMODE=verify-full PGSSLROOTCERT=$DIR/ca.crt
            pgbench --initialize {writer}; pgbench --client 4 --transactions 200 {writer}; pgbench --no-vacuum --select-only {}"#,
            nodes.secret("shop-app", "ca.crt")?, nodes.secret("shop-app", "reader-uri")?, writer = nodes.secret("shop-app", "uri")?
        ))?;
        assert_eq!(nodes.sh("kubectl get sfc/shop -o 'jsonpath={.status.members[*].zone}' | xargs -n1 | sort | xargs")?, "zone-a zone-b zone-c");

        Ledger::create(&mut nodes.connect("shop")?)?;
        let ledger = Ledger::connecting(&nodes.login("shop")?, 0, 2).paced();
        for (name, step) in UNDER_THE_LEDGER {
            ledger.wait_for_progress(50, PATIENCE)?;
            nodes.step(name, || step(nodes).and_then(|()| whole(nodes)))?;
        }
        ledger.wait_for_progress(50, PATIENCE)?;
        let promises = ledger.stop();
        for (name, step) in AFTERWARDS {
            nodes.step(name, || step(nodes).and_then(|()| whole(nodes)))?;
            promises.verify(&mut eventually(|| nodes.connect("shop"))?)?;
        }
        Ok(())
    })
}

/// The manual's block of commands that has this text.
fn from_manual(text: &str) -> Result<&'static str> {
    MANUAL
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"))
        .find(|block| block.contains(text))
        .context("not in the manual")
}

fn whole(nodes: &Nodes) -> Result<()> {
    nodes.until("kubectl -n sixfold get statefulsets,deployments -l app.kubernetes.io/component -o 'jsonpath={.items[*].status.readyReplicas}'", "3 3 2 2 2 1 2")?;
    nodes.reconciled("shop")
}

fn delete(nodes: &Nodes, what: &str) -> Result<()> {
    nodes.sh(&format!("kubectl -n sixfold delete {what} --timeout 3m")).map(drop)
}

/// The writer's pod and node.
fn writer(nodes: &Nodes) -> Result<(String, String)> {
    let pod = nodes.get("sfc/shop", ".status.writer")?;
    nodes.get(&format!("pod/{pod}"), ".spec.nodeName").map(|node| (pod, node))
}

fn writes(nodes: &Nodes) -> Result<()> {
    eventually(|| {
        Ok(nodes
            .connect("shop")?
            .batch_execute("update pgbench_branches set bbalance = bbalance + 1")?)
    })
}

fn replaces_the_leader(nodes: &Nodes) -> Result<()> {
    let starts = || {
        nodes.sh(
            "kubectl get events --field-selector involvedObject.name=shop,reason=Starting -o name",
        )
    };
    let before = starts()?;
    for number in 0..3 {
        delete(nodes, &format!("pod/sixfold-control-{number}"))?;
        whole(nodes)?;
    }
    ensure!(starts()? == before, "a running writer was shown as starting");
    Ok(())
}

fn fails_over_alone(nodes: &Nodes) -> Result<()> {
    let (pod, _) = writer(nodes)?;
    nodes.sh("kubectl -n sixfold scale deployment sixfold-operator --replicas 0")?;
    nodes
        .until("kubectl -n sixfold get pods -l app.kubernetes.io/component=operator -o name", "")?;
    nodes.sh(&format!("kubectl delete pod {pod}"))?;
    writes(nodes)?;
    nodes.sh("kubectl -n sixfold scale deployment sixfold-operator --replicas 2")?;
    eventually(|| nodes.sh(&format!("kubectl wait pod/{pod} --for condition=Ready"))).map(drop)
}

fn changes(nodes: &Nodes) -> Result<()> {
    let before = writer(nodes)?;
    nodes.sh("kubectl annotate sfc/shop sixfold.io/switchover=any")?;
    nodes.apply("Cluster", "shop", "instances: 3, parameters: {max_connections: 77}")?;
    nodes.reconciled("shop")?;
    ensure!(writer(nodes)? != before, "the writer has stayed");
    ensure!(value::<String>(&mut nodes.connect("shop")?, "show max_connections")? == "77");
    Ok(())
}

fn drains(nodes: &Nodes) -> Result<()> {
    let (_, node) = writer(nodes)?;
    nodes.sh(&format!("kubectl drain {node} --delete-emptydir-data --timeout 3m"))?;
    nodes.sh("kubectl events --for sfc/shop | grep 'node is being drained'")?;
    writes(nodes)?;
    let eviction =
        r#"{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$pod'"}}"#;
    let third = nodes.sh(&format!(
        "pod=$(kubectl -n sixfold get pods -l sixfold.io/zone --field-selector status.phase=Running -o 'jsonpath={{.items[0].metadata.name}}')
        kubectl create --raw /api/v1/namespaces/sixfold/pods/$pod/eviction -f - <<< '{eviction}'"
    ));
    super::refused(third, "disruption budget")?;
    nodes.sh(&format!("kubectl uncordon {node}")).map(drop)
}

fn upgrades(nodes: &Nodes) -> Result<()> {
    let (old_writer, _) = writer(nodes)?;
    super::refused(nodes.sh("helm upgrade sixfold deploy/kubernetes/chart -n sixfold --set encryption.keySecret=key"), "turn backup off")?;
    nodes.install("")?;
    super::upgraded(nodes)?;
    let order = nodes.sh(
        "kubectl get pods -A -l 'app.kubernetes.io/component in (control,storage,instance)' \
        --sort-by .metadata.creationTimestamp -o 'jsonpath={.items[*].metadata.name}'",
    )?;
    let mut groups: Vec<_> = order.split(' ').filter_map(|pod| pod.rsplit('-').nth(1)).collect();
    groups.dedup();
    ensure!(
        groups == ["control", "a", "b", "c", "shop"] && order.ends_with(&old_writer),
        "{order}"
    );
    Ok(())
}

fn refuses_rollback(nodes: &Nodes) -> Result<()> {
    super::refused(
        nodes.sh("helm rollback sixfold 1 -n sixfold"),
        "an earlier release cannot open",
    )?;
    nodes.shows("shop", r#""state":"ChangeRefused""#)?;
    nodes.install("")?;
    super::installed(nodes)
}

fn loses_a_node(nodes: &Nodes) -> Result<()> {
    let (pod, node) = writer(nodes)?;
    let number = node.trim_start_matches("node");
    nodes.control("cut", number)?;
    writes(nodes)?;
    eventually(|| {
        nodes.sh(&format!("kubectl wait pods --field-selector metadata.name={pod},spec.nodeName!={node} --for condition=Ready"))
    })?;
    nodes.control("join", number).map(drop)
}

fn shows_the_backup(nodes: &Nodes) -> Result<()> {
    nodes.sh(r#"chmod 0 "$DIR/backup""#)?;
    nodes.shows("shop", r#""state":"BackupFailing""#)?;
    nodes.sh(r#"chmod 777 "$DIR/backup"; kubectl wait sfc/shop --for condition=Archiving --timeout 3m"#).map(drop)
}

fn rotates(nodes: &Nodes) -> Result<()> {
    let (old, new) =
        (nodes.secret("-n sixfold key", "master.key")?, nodes.sh("openssl rand -hex 32")?);
    let store = |keys: &str| {
        // A changed pod gets its Secrets anew at once.
        nodes.sh(&format!("kubectl -n sixfold create secret generic key --from-literal 'master.key={keys}' --dry-run=client -o yaml | kubectl replace -f -
            kubectl -n sixfold annotate pods --all --overwrite changed=$RANDOM"))?;
        nodes
            .until("kubectl -n sixfold exec deploy/sixfold-api -- cat /encryption/master.key", keys)
    };
    store(&format!("{new}\n{old}"))?;
    let said = nodes.sh(&format!("{SIXFOLD} key retire"))?;
    ensure!(said.contains("remove the others"), "{said}");
    let with_old = format!("{SIXFOLD} key rewrap --master-key-command 'echo {old}'");
    super::refused(nodes.sh(&with_old), "wrong master key")?;
    store(&new)
}

fn copies(nodes: &Nodes) -> Result<()> {
    let mut shop = nodes.connect("shop")?;
    shop.batch_execute("create table steps as select 1 as step")?;
    nodes.apply("Snapshot", "first", "cluster: shop, deletionPolicy: Delete")?;
    nodes.sh("kubectl wait sfs/first --for condition=Ready --timeout 3m")?;
    shop.batch_execute("update steps set step = 2")?;
    let time: String = value(&mut shop, "select now()::text")?;
    shop.batch_execute("update steps set step = 3")?;
    let sources = [
        "restore: {cluster: shop, snapshot: first}",
        &format!("restore: {{cluster: shop, time: '{time}'}}"),
        "clone: {cluster: shop}",
    ];
    for (step, source) in (1..).zip(sources) {
        nodes.apply(
            "Cluster",
            &format!("copy{step}"),
            &format!("deletionPolicy: Delete, source: {{{source}}}"),
        )?;
    }
    for step in 1..=3 {
        nodes.reconciled(&format!("copy{step}"))?;
        let found: String = value(
            &mut nodes.connect(&format!("copy{step}"))?,
            "select step || ' ' || current_setting('max_connections') from steps",
        )?;
        ensure!(found == format!("{step} 100"), "copy {step} has {found}");
    }
    nodes.apply("Cluster", "wrong", "source: {restore: {cluster: typo}}")?;
    nodes.shows("wrong", r#"has no backup of volume default--typo""#)?;
    // A finished copy whose spec is refused must not pass for that of a corrected source.
    nodes.apply(
        "Cluster",
        "wrong",
        "deletionPolicy: Delete, engine: mysql, source: {clone: {cluster: copy1}}",
    )?;
    nodes.shows("wrong", "the data belongs to PostgreSQL")?;
    nodes.apply("Cluster", "wrong", "deletionPolicy: Delete, source: {clone: {cluster: copy2}}")?;
    nodes.shows("wrong", "already has data, from a clone of copy1")?;
    nodes.sh("kubectl delete sfc/wrong --timeout 3m")?;
    ensure!(!nodes.sh(&format!("{SIXFOLD} volume list"))?.contains("wrong"));

    nodes.apply("Snapshot", "kept", "cluster: shop")?;
    nodes
        .sh("kubectl wait sfs/kept --for condition=Ready --timeout 3m; kubectl delete sfs/kept")?;
    nodes.apply("Snapshot", "kept", "cluster: shop")?;
    nodes
        .until("kubectl get sfs/kept -o 'jsonpath={.status.conditions[0].reason}'", "NameTaken")?;
    nodes.sh("kubectl delete sfc/copy{1..3} sfs/first --timeout 3m")?;
    ensure!(
        !nodes.sh(&format!("{SIXFOLD} snapshot list --volume default--shop"))?.contains("first")
    );

    nodes.apply("Snapshot", "gone", "cluster: shop")?;
    nodes.sh(&format!(
        "kubectl wait sfs/gone --for condition=Ready --timeout 3m
        {SIXFOLD} snapshot delete gone --volume default--shop
        kubectl label sfs/gone look=again"
    ))?;
    nodes.until("kubectl get sfs/gone -o 'jsonpath={.status.conditions[0].reason}'", "Missing")
}

fn imports(nodes: &Nodes) -> Result<()> {
    let sql = |name: &str, text: &str| {
        nodes.sh(&format!(
            "mariadb --no-defaults -h {name}-rw -u root -p{} app -Ne '{text}'",
            nodes.secret(&format!("{name}-app"), "password")?
        ))
    };
    let spec = |cutover| {
        format!(
            "user: root, autoPause: 5s, source: {{import: {{uriSecret: {{name: source}}, cutover: {cutover}}}}}"
        )
    };
    nodes.apply("Cluster", "old", "engine: mysql")?;
    nodes.reconciled("old")?;
    eventually(|| sql("old", "DO 1"))?;
    sql("old", "CREATE TABLE t (n INT PRIMARY KEY) SELECT 1 AS n")?;
    nodes.sh(&format!(
        "kubectl create secret generic source --from-literal uri={}",
        nodes.secret("old-app", "uri")?.trim_end_matches("/app")
    ))?;
    nodes.apply("Cluster", "new", &spec(false))?;
    nodes.shows("new", "CaughtUp")?;
    sql("old", "INSERT INTO t VALUES (2)")?;
    nodes.apply("Cluster", "new", &spec(true))?;
    nodes.shows("new", r#""state":"Paused""#)?;
    nodes.until("kubectl get pod new-1 --ignore-not-found", "")?;
    ensure!(sql("new", "SELECT SUM(n) FROM t")? == "3");
    nodes.sh("kubectl delete sfc old new").map(drop)
}

fn imports_and_rewinds(nodes: &Nodes) -> Result<()> {
    nodes.sh(concat!(
        "sed s/VERSION/",
        env!("CARGO_PKG_VERSION"),
        "/ tests/shell/kubernetes/stock.yaml | kubectl apply -f -"
    ))?;
    nodes.sh("kubectl -n stock wait pod/stock --for condition=Ready --timeout 3m")?;
    let uri = format!(
        "postgres://postgres@{}/postgres",
        nodes.get("-n stock pod/stock", ".status.podIP")?
    );
    let mut stock = eventually(|| Ok(postgres::Client::connect(&uri, postgres::NoTls)?))?;
    nodes.sh(&format!("kubectl create secret generic stock --from-literal uri={uri}"))?;
    let import = |cutover| {
        nodes.apply("Cluster", "moved", &format!("user: postgres, source: {{import: {{uriSecret: {{name: stock}}, cutover: {cutover}}}}}"))
    };
    stock.batch_execute("begin; create table t as select 1 as n")?;
    import(true)?;
    nodes.shows("moved", "To try again")?;
    stock.batch_execute("commit")?;
    nodes.sh("kubectl -n sixfold delete pod sixfold-import-default--moved --ignore-not-found")?;
    eventually(|| {
        nodes
            .sh("kubectl -n sixfold logs sixfold-import-default--moved | grep 'then add --cutover'")
    })?;
    import(false)?;
    nodes.shows("moved", "CaughtUp")?;
    stock.batch_execute("update t set n = 2")?;
    import(true)?;
    nodes.reconciled("moved")?;

    eventually(|| nodes.sh(&format!("{SIXFOLD} snapshot create early --volume default--moved")))?;
    nodes.sh(r#"kubectl patch secret moved-app -p '{"stringData": {"password": "later"}}'"#)?;
    let login = nodes.login("moved")?.password("later").clone();
    let connect = || eventually(|| Ok(login.connect(postgres::NoTls)?));
    connect()?.batch_execute("update t set n = 3")?;
    nodes.sh(&format!("{SIXFOLD} volume rewind default--moved --snapshot early"))?;
    assert_eq!(value::<i32>(&mut connect()?, "select n from t")?, 2);
    nodes.sh("kubectl delete sfc/moved namespace/stock --wait=false").map(drop)
}

/// The record of a cluster without a resource comes back from the operator's copy.
fn recovers(nodes: &Nodes) -> Result<()> {
    nodes.sh(&format!("{SIXFOLD} cluster create other"))?;
    nodes.sh(from_manual("control recover")?)?;
    eventually(|| nodes.sh(&format!("{SIXFOLD} cluster reboot other other-1")))?;
    writes(nodes)
}

fn reinstalls(nodes: &Nodes) -> Result<()> {
    nodes.sh("helm uninstall sixfold -n sixfold")?;
    nodes.until("kubectl -n sixfold get pods -o name", "")?;
    nodes.install("")?;
    eventually(|| nodes.sh("kubectl -n sixfold wait pod/rds--other-1 --for condition=Ready"))?;
    writes(nodes)
}
