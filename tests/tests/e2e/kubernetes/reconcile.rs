//! What the operator makes of resources and of the control plane's records.

use anyhow::{Context as _, Result, ensure};
use tests::cluster::systemd::eventually;

use super::refused;
use super::without_nodes::WithoutNodes;

const PODS: &str = "kubectl get pods -A -o 'jsonpath={.items[*].metadata.name}'";

#[test]
fn resources_become_objects_and_data_outlives_them() -> Result<()> {
    if !tests::installed::kubernetes() {
        return Ok(());
    }
    let mut site = WithoutNodes::start()?;
    let steps = [
        creates,
        repairs,
        uses_own_certificate,
        declares,
        refuses,
        protects,
        retains,
        spares_foreign_data,
        runs_other_clusters,
        renews,
        guards_upgrades,
        asks_cert_manager,
    ];
    let outcome = steps.into_iter().try_for_each(|step| step(&mut site));
    outcome.with_context(|| site.sh(r#"tail -n 40 "$DIR/operator.log""#).unwrap_or_default())
}

fn creates(site: &mut WithoutNodes) -> Result<()> {
    site.sh("kubectl create secret generic own --from-literal 'password=p@ss/w:rd'")?;
    site.apply(
        "Cluster",
        "shop",
        "instances: 3, parameters: {jit: off}, passwordSecret: {name: own}",
    )?;
    site.until(PODS, "shop-1 shop-2 shop-3")?;
    let objects = "kubectl get services,deployments,pdb,networkpolicies -l sixfold.io/cluster=shop -o 'jsonpath={.items[*].metadata.name}'";
    site.until(objects, "shop-instances shop-ro shop-rw shop-router shop-replica shop-router shop-writer shop-database")?;
    assert_eq!(
        site.secret("shop-app", "uri")?,
        "postgresql://postgres:p%40ss%2Fw%3Ard@shop-rw.default.svc:5432/app"
    );
    assert_eq!(
        site.get("pod/shop-2", ".spec.volumes[*].secret.secretName")?,
        "shop-2-identity shop-server"
    );
    let shown = site.sh(&site.sixfold("cluster show default--shop"))?;
    ensure!(shown.contains("jit = off") && shown.contains("shop-ro.default.svc:5432"), "{shown}");
    site.shows("shop", "shop-1: its pod is not running yet")?;
    site.shows("shop", "BackupIsOff")?;

    site.sh("kubectl scale sfc/shop --replicas 2; kubectl delete pod/shop-1 service/shop-rw --wait=false")?;
    site.until(PODS, "shop-1 shop-2")?;
    site.until(
        objects,
        "shop-instances shop-ro shop-rw shop-router shop-router shop-writer shop-database",
    )
}

/// Also after a restart, from the last spec that was accepted.
fn repairs(site: &mut WithoutNodes) -> Result<()> {
    site.apply(
        "Cluster",
        "shop",
        "instances: 2, resources: {requests: {cpu: 2}, limits: {cpu: 1}}",
    )?;
    site.shows("shop", "less than or equal to cpu limit")?;
    site.kill_operator()?;
    site.sh("kubectl delete pod/shop-2")?;
    site.install("")?;
    site.until(
        "kubectl get pod/shop-2 -o 'jsonpath={.spec.containers[0].resources.requests.cpu}'",
        "100m",
    )?;
    site.sh("kubectl set selector service/shop-rw wrong=pods")?;
    site.until("kubectl get service/shop-rw -o 'jsonpath={.spec.selector.wrong}'", "")
}

/// A pod must not wait for a Secret that does not exist.
fn uses_own_certificate(site: &mut WithoutNodes) -> Result<()> {
    site.apply("Cluster", "shop", "instances: 2, serverCertificateSecret: public")?;
    site.shows("shop", "has no Secret public")?;
    site.sh("kubectl delete pod/shop-2")?;
    site.until(
        "kubectl get pod/shop-2 -o 'jsonpath={.spec.volumes[*].secret.secretName}'",
        "shop-2-identity shop-server",
    )?;
    let create = |name, key| {
        site.sh(&format!(r#"cd "$DIR"; kubectl create secret generic {name} --from-file=api/tls.crt,{key}/tls.key --from-literal ca.crt=root"#))
    };
    create("public", "control")?;
    site.shows("shop", "tls.key does not belong")?;
    create("matching", "api")?;
    site.apply("Cluster", "shop", "instances: 2, serverCertificateSecret: matching")?;
    site.until(r"kubectl get secret/shop-app -o 'jsonpath={.data.ca\.crt}' | base64 -d", "root")
}

fn refuses(site: &mut WithoutNodes) -> Result<()> {
    for (name, spec, text) in [
        ("a--b", "", "single hyphens"),
        ("bad", "instances: 17", "spec.instances"),
        ("bad", "engine: oracle", "spec.engine"),
        ("bad", "source: {}", "exactly one"),
        ("bad", "source: {clone: {cluster: other--shop}}", "spec.source.clone.cluster"),
        ("bad", "source: {import: {uriSecret: {name: own}}}", "needs spec.user"),
    ] {
        refused(site.apply("Cluster", name, spec), text)?;
    }
    site.sh("kubectl create secret generic bad-app --from-literal password=mine")?;
    for (spec, text) in [
        ("version: 9", "spec.version: the image has only"),
        ("version: 8.4", "spec.engine: set it to mysql"),
        ("parameters: {work_mem: plenty}", "work_mem"),
        ("parameters: {work_mem: [1]}", "spec.parameters.work_mem: expected"),
        ("parameters: {config-file: /dev/null}", "`config-file` is not the name"),
        ("parameters: {'config_file=/dev/null#': 1}", "null#` is not the name"),
        ("parameters: {shared_preload_libraries: 'auto_explain, none'}", "`none` is not installed"),
        ("autoPause: soon", "spec.autoPause"),
        ("source: {clone: {cluster: none}}", "has no cluster none"),
        ("source: {restore: {cluster: shop}}", "backup is off"),
        ("user: a, source: {import: {uriSecret: {name: own, key: password}}}", "may not import"),
        ("", "Secret bad-app exists and is not this cluster's"),
    ] {
        site.apply("Cluster", "bad", spec)?;
        site.shows("bad", text)?;
    }
    site.sh("kubectl delete sfc/bad")?;
    assert_eq!(site.secret("bad-app", "password")?, "mine");
    Ok(())
}

/// From the command line, the RDS API, and another cluster's router.
fn protects(site: &mut WithoutNodes) -> Result<()> {
    let key =
        site.sh(&site.sixfold("access-key create test --json"))?.parse::<serde_json::Value>()?;
    for action in
        ["ModifyDBCluster&NewDBClusterIdentifier=other", "DeleteDBCluster&SkipFinalSnapshot=true"]
    {
        let answer = site.sh(&format!(
        "curl -s --noproxy '*' --aws-sigv4 aws:amz:us-east-1:rds -u {}:{} http://{} -d 'Action={action}&DBClusterIdentifier=default--shop'",
        key["access_key"]["id"], key["access_key"]["secret"], site.api
    ))?;
        ensure!(answer.contains("belongs to a Kubernetes resource"), "{answer}");
    }
    site.mount("shop-router-identity", "router")?;
    let router = registry::Client::with_credentials(
        &site.control,
        Some(tls::Credentials::load(&site.dir.path().join("router"))?),
    );
    assert_eq!(
        router.routes("kubernetes.default--shop", None)?.content.map(|routes| routes.len()),
        Some(2)
    );
    ensure!(
        router.volumes().is_err()
            && ["kubernetes", "kubernetes.other"]
                .iter()
                .all(|name| router.routes(name, None).is_err())
    );
    for words in [
        "cluster delete default--shop --yes",
        "cluster stop default--shop",
        "cluster modify default--shop --set jit=on",
        "cluster modify default--shop --declare /dev/null",
    ] {
        refused(site.sh(&site.sixfold(words)), "kubectl -n default edit clusters.sixfold.io shop")?;
    }
    Ok(())
}

fn retains(site: &mut WithoutNodes) -> Result<()> {
    site.shows("shop", r#""volume""#)?;
    let volume = site.get("sfc/shop", ".status.volume")?;
    site.kill_operator()?;
    site.sh("kubectl delete sfc/shop")?;
    // It never gets the data, so it must not delete it either.
    site.apply("Cluster", "shop", "deletionPolicy: Delete, source: {clone: {cluster: other}}")?;
    site.install("")?;
    site.shows("shop", "this name already has data")?;
    site.sh("kubectl delete sfc/shop --timeout 3m")?;
    site.until("kubectl get pods,services,secrets -l sixfold.io/cluster=shop -o name", "")?;

    site.apply("Cluster", "shop", "deletionPolicy: Delete")?;
    site.shows("shop", &volume)?;
    site.sh("kubectl delete sfc/shop --timeout 3m")?;
    let volumes: serde_json::Value = site.sh(&site.sixfold("volume list --json"))?.parse()?;
    assert_eq!(volumes["volumes"], serde_json::json!([]));
    site.until("kubectl get secrets -A -l sixfold.io/record -o name", "")
}

/// A volume that appears while a resource's source is failing, and a cluster that merely has no instances.
fn spares_foreign_data(site: &mut WithoutNodes) -> Result<()> {
    for (name, source, failure) in [
        ("cloned", "clone: {cluster: none}", "has no cluster none"),
        ("imported", "import: {uriSecret: {name: none}}", "has no Secret none"),
    ] {
        site.apply(
            "Cluster",
            name,
            &format!("deletionPolicy: Delete, user: a, source: {{{source}}}"),
        )?;
        site.shows(name, failure)?;
        site.sh(&site.sixfold(&format!("volume create default--{name}")))?;
        site.shows(name, "this name already has data")?;
    }
    site.sh(&site.sixfold("cluster create default--idle --instances 0 --no-wait"))?;
    site.apply("Cluster", "idle", "deletionPolicy: Delete")?;
    site.shows("idle", "OwnedElsewhere")?;
    site.sh("kubectl delete sfc --all --timeout 3m")?;
    for name in ["cloned", "imported", "idle"] {
        eventually(|| site.sh(&site.sixfold(&format!("volume show default--{name}"))))?;
    }
    Ok(())
}

fn runs_other_clusters(site: &mut WithoutNodes) -> Result<()> {
    site.sh(&site.sixfold("cluster create default--b --class db.t4g.small --no-wait"))?;
    site.until(PODS, "rds--default--b-1")?;
    assert_eq!(
        site.get(
            "-n sixfold pod/rds--default--b-1",
            ".spec.containers[0].resources.limits.memory"
        )?,
        "2Gi"
    );
    site.apply("Cluster", "b", "deletionPolicy: Delete")?;
    site.shows("b", "OwnedElsewhere")?;
    site.sh("kubectl delete sfc/b --timeout 3m")?;
    site.sh(&site.sixfold("cluster add-instance default--b --no-wait"))?;
    site.until(PODS, "rds--default--b-1 rds--default--b-2")
}

/// With a longer duration, less than a third of it is left.
fn renews(site: &mut WithoutNodes) -> Result<()> {
    site.kill_operator()?;
    site.install("--set certificates.duration=2000d")?;
    ["sixfold-etcd-identity", "rds--default--b-1-identity", "rds--default--b-server"]
        .iter()
        .try_for_each(|name| {
            eventually(|| {
                let certificate = tls::Certificate::from_pem(
                    &site.secret(&format!("-n sixfold {name}"), "tls.crt")?,
                );
                ensure!(
                    certificate
                        .and_then(|found| found.remaining())
                        .is_some_and(|left| left.as_secs() > 1900 * 86_400),
                    "{name} is not renewed"
                );
                Ok(())
            })
        })
}

/// No pod runs here, so the test says what the installation has held.
fn guards_upgrades(site: &mut WithoutNodes) -> Result<()> {
    let hold = |site: &WithoutNodes, holdings: &str| {
        site.sh(&format!("kubectl -n sixfold patch sfi/sixfold --subresource status --type merge -p 'status: {{holdings: {holdings}}}'"))
    };
    let upgrade = |site: &WithoutNodes, values| {
        site.sh(&format!("helm upgrade sixfold deploy/kubernetes/chart -n sixfold --set {values}"))
    };
    let apply = |site: &WithoutNodes, values: &str, options: &str| {
        site.sh(&format!(
            "helm template sixfold deploy/kubernetes/chart -n sixfold -s templates/control.yaml --set {values} |
            kubectl -n sixfold apply --server-side --field-manager helm {options} -f -"
        ))
    };
    refused(upgrade(site, "encryption.keySecret=none"), "create the Secret none")?;
    site.kill_operator()?;
    hold(site, r#"{release: "0.4", backup: "s3://old"}"#)?;
    site.launch_operator("")?;
    eventually(|| {
        refused(
            apply(site, "backup.url=s3://new", "--dry-run=server"),
            "set backup.movedFrom=s3://old",
        )
    })?;
    refused(upgrade(site, "backup.url=s3://new"), "set backup.movedFrom=s3://old")?;
    for values in
        ["backup.url=s3://old/", "backup.url=s3://new,backup.movedFrom=s3://old", "backup.url=off"]
    {
        apply(site, values, "--dry-run=server")?;
    }
    site.apply("Cluster", "told", "")?;
    site.shows("told", "the chart's values are not in effect: these values would turn backup off")?;
    eventually(|| {
        refused(
            site.sh("kubectl delete crd clusters.sixfold.io --dry-run=server"),
            "delete the Clusters first",
        )
    })?;

    site.kill_operator()?;
    hold(site, r#"{release: "0.99"}"#)?;
    site.install("--set backup.url=off,api.region=other")?;
    eventually(|| {
        site.sh("kubectl -n sixfold get sfi | grep 'ChangeRefused.*formats of Sixfold 0.99'")
    })?;
    hold(site, "null")?;
    site.until("kubectl -n sixfold get sfi/sixfold -o 'jsonpath={.status.guards}'", "[]")
}

fn declares(site: &mut WithoutNodes) -> Result<()> {
    site.sh("kubectl wait sfc/shop --for condition=Reconciling --timeout 3m")?;
    for (spec, text) in [
        ("roles: [{name: postgres}]", "it is the master user"),
        ("databases: [{name: app, ensure: absent}]", "spec.databases: "),
        ("hba: [local all all trust]", "spec.hba: "),
        ("snapshots: [{name: a, schedule: often, keep: 1}]", "five fields"),
        (
            "resources: {limits: {memory: 1Gi}}, parameters: {shared_buffers: 1500MB}",
            "cannot fit the memory limit",
        ),
        ("version: 99, upgrade: {method: InPlace}", "an upgrade needs an image"),
    ] {
        site.apply("Cluster", "shop", &format!("instances: 2, {spec}"))?;
        site.shows("shop", text)?;
    }
    site.sh("kubectl wait sfc/shop --for condition=Stalled --timeout 0")?;
    site.apply(
        "Cluster",
        "shop",
        "instances: 2, roles: [{name: web, passwordSecret: {name: own}}, {name: late, passwordSecret: {name: none}}]",
    )?;
    let control = registry::Client::with_credentials(
        &site.control,
        Some(tls::Credentials::load(&site.dir.path().join("api"))?),
    );
    let declared = eventually(|| {
        control.observe_cluster("default--shop")?.cluster.options.declaration.context("not stored")
    })?;
    assert_eq!((&*declared.roles[0].name, &declared.roles[0].verifier), ("web", &None));
    Ok(())
}

fn asks_cert_manager(site: &mut WithoutNodes) -> Result<()> {
    site.kill_operator()?;
    site.sh("kubectl apply -f tests/shell/kubernetes/certificate-crd.yaml")?;
    site.install("--set=certificates.certManager.{internal=inner,etcd=store,server=outer}")?;
    site.apply("Cluster", "signed", "")?;
    site.shows("signed", "cert-manager has not issued")?;
    let orders = "kubectl -n sixfold get certificates -l sixfold.io/record=default--signed -o 'jsonpath={.items[*].spec.issuerRef.name} {.items[*].spec.uris[*]}'";
    site.until(orders, "inner inner outer sixfold://instance/default--signed/signed-1 sixfold://router/default--signed/pods")?;

    // What cert-manager would do.
    let order = "-n sixfold certificate/signed-1-identity.default";
    let (ca, identity) = (tls::Signer::generate()?, "instance/default--signed/signed-1".parse()?);
    let [certificate, key] =
        ca.issue(Some(&identity), Vec::new(), &(0..=ca.certificate().not_after))?;
    let mut metadata: serde_json::Value = site.get(order, ".spec.secretTemplate")?.parse()?;
    metadata["name"] = site.get(order, ".spec.secretName")?.into();
    let files = serde_json::json!({ "tls.crt": certificate, "tls.key": key, "ca.crt": ca.certificate_pem() });
    let secret = serde_json::json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": files });
    site.sh(&format!("kubectl -n sixfold create -f - <<< '{secret}'"))?;
    eventually(|| site.sh("kubectl get pod/signed-1"))?;
    assert_eq!(site.secret("signed-1-identity", "tls.crt")?, certificate.trim());
    Ok(())
}
