//! Steps in which other programs look at an installation: Helm, Argo CD, Prometheus, and a pod that is not admitted.

use anyhow::{Result, ensure};
use tests::cluster::kubernetes::Nodes;

use super::refused;

pub fn judge_health(nodes: &Nodes) -> Result<()> {
    let argo = |name: &str| {
        nodes.sh(&format!(
            r#"kubectl get sfc/{name} -o yaml > "$DIR/resource.yaml"
            kubectl create configmap argocd-cm --dry-run=client -o yaml |
                kubectl patch --local -f - --patch-file deploy/kubernetes/argocd-cm.yaml -o yaml > "$DIR/argocd-cm.yaml"
            target/tools/argocd/bin/argocd admin settings resource-overrides health "$DIR/resource.yaml" --argocd-cm-path "$DIR/argocd-cm.yaml""#
        ))
    };
    let helm = |spec: &str| {
        nodes.sh(&format!(
            r#"mkdir -p "$DIR/app/templates"; cd "$DIR/app"
            echo '{{apiVersion: v2, name: app, version: 1.0.0}}' > Chart.yaml
            printf 'apiVersion: sixfold.io/v1alpha1\nkind: Cluster\nmetadata: {{name: db}}\nspec: {{deletionPolicy: Delete, {spec}}}' > templates/db.yaml
            helm upgrade --install app . --wait --timeout {}"#,
            if spec.is_empty() { "3m" } else { "10s" }
        ))
    };
    helm("")?;
    ensure!(argo("db")?.contains("STATUS: Healthy"));
    nodes.connect("db")?;
    refused(helm("version: 99"), "Failed")?;
    ensure!(argo("db")?.contains("STATUS: Degraded"));
    nodes.sh("helm uninstall app; kubectl wait sfc/db --for delete --timeout 3m").map(drop)
}

pub fn are_kept_out(nodes: &Nodes) -> Result<()> {
    let reaches = |from: &str, target: &str| {
        format!("{from} timeout 2 bash -c ': < /dev/tcp/{target}' && echo yes || echo no")
    };
    let database = "kubectl exec shop-1 --";
    nodes.sh("kubectl patch sfc/old --type merge -p 'spec: {allowFrom: [{podSelector: {matchLabels: {sixfold.io/cluster: shop}}}]}'")?;
    for (from, target, answer) in [
        ("", "old-rw/5432", "no"),
        (database, "old-rw/5432", "yes"),
        (database, "sixfold-control-0.sixfold/7300", "yes"),
        (database, "sixfold-etcd-0.sixfold/2379", "no"),
        (database, "sixfold-api.sixfold/7380", "no"),
    ] {
        nodes.until(&reaches(from, target), answer)?;
    }
    nodes.reconciled("old")
}

pub fn scrape(nodes: &Nodes) -> Result<()> {
    nodes
        .sh(r#"tests/shell/kubernetes/scrape target/tools/prometheus/bin/prometheus "$DIR/prometheus""#)
        .map(drop)
}
