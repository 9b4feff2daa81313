//! The released chart's values and custom resources are still accepted, and the resources keep their status fields.
//!
//! A release's `kubernetes.json` has the schema of its values, their defaults, and its resource definitions. Validation
//! rules in CEL are not compared.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::cluster::kubernetes::Shell;
use tests::cluster::systemd::output;

use super::{Release, list, released_file};

const CHART: &str = "deploy/kubernetes/chart";
const FILE: &str = "kubernetes.json";
/// Added to a copy of the chart, so that Helm converts its YAML to JSON.
const TEMPLATE: &str = r#"{{- $resources := dict }}
{{- range list "cluster" "snapshot" }}
{{- $definition := include (printf "%s/%s-crd.yaml" $.Template.BasePath .) $ | fromYaml }}
{{- $_ := set $resources $definition.metadata.name $definition.spec }}
{{- end }}
{{ dict "defaults" .Values "resources" $resources | toJson }}"#;
const LOWER_BOUNDS: [&str; 5] =
    ["minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"];
const UPPER_BOUNDS: [&str; 5] =
    ["maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"];

/// The interface of the chart in a source tree.
fn describe(source: &Path) -> Result<Value> {
    let script = r#"cp -r "$1" "$DIR/chart"; printf '%s\n' "$2" > "$DIR/chart/templates/pins.yaml"
        helm template "$DIR/chart" --kube-version 1.34.0 --show-only templates/pins.yaml | tail -n +3
        cat "$1/values.schema.json""#;
    let shell = Shell::new()?;
    let printed = output(shell.command(script).arg(source.join(CHART)).arg(TEMPLATE))?;
    let mut documents = serde_json::Deserializer::from_str(&printed).into_iter::<Value>();
    let mut chart = documents.next().context("Helm has printed nothing")??;
    chart["values"] = documents.next().context("the schema is empty")??;
    Ok(chart)
}

pub fn regenerate(release: Release) -> Result<()> {
    let chart = describe(&release.source()?)?;
    Ok(std::fs::write(released_file(&release.file(FILE)), format!("{chart:#}\n"))?)
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// A part of a JSON schema, with the whole to which its references lead.
#[derive(Clone, Copy)]
struct Schema<'a> {
    root: &'a Value,
    node: &'a Value,
}

impl<'a> Schema<'a> {
    fn new(root: &'a Value) -> Schema<'a> {
        Schema { root, node: root }
    }

    fn at(self, node: &'a Value) -> Schema<'a> {
        let reference = node["$ref"].as_str().and_then(|target| target.strip_prefix('#'));
        Schema { node: reference.and_then(|path| self.root.pointer(path)).unwrap_or(node), ..self }
    }
}

/// Whether a keyword's new value refuses or changes something that the old one accepted. A missing keyword is null.
fn is_narrower(keyword: &str, old: &Value, new: &Value) -> bool {
    let members = |value: &Value| value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let number = |value: &Value, missing: f64| value.as_f64().unwrap_or(missing);
    match keyword {
        _ if old == new => false,
        "default" => !old.is_null(),
        "x-kubernetes-preserve-unknown-fields" | "x-kubernetes-int-or-string" => *old == true,
        _ if new.is_null() => false,
        "type" | "enum" => members(old).iter().any(|member| !members(new).contains(member)),
        "required" => list(new).iter().any(|name| !list(old).contains(name)),
        // A pattern can gain an alternative.
        "pattern" => !old.as_str().zip(new.as_str()).is_some_and(|(old, new)| {
            new.strip_prefix(old).is_some_and(|added| added.starts_with('|'))
        }),
        "format" => true,
        "uniqueItems" => *new == true,
        "additionalProperties" => *new == false,
        _ if LOWER_BOUNDS.contains(&keyword) => number(new, f64::MIN) > number(old, f64::MIN),
        _ if UPPER_BOUNDS.contains(&keyword) => number(new, f64::MAX) < number(old, f64::MAX),
        _ => false,
    }
}

fn compare_schemas(path: &str, old: Schema<'_>, new: Schema<'_>, broken: &mut Vec<String>) {
    if new.node.is_null() {
        broken.push(format!("{path} is gone"));
        return;
    }
    let added = fields(new.node).filter(|(keyword, _)| old.node.get(keyword).is_none());
    for (keyword, _) in fields(old.node).chain(added) {
        let (before, after) = (&old.node[keyword], &new.node[keyword]);
        if is_narrower(keyword, before, after) {
            broken.push(format!("{path}: {keyword} was {before} and is {after}"));
        }
    }
    for (name, field) in fields(&old.node["properties"]) {
        let current = new.at(&new.node["properties"][name]);
        compare_schemas(&format!("{path}.{name}"), old.at(field), current, broken);
    }
    for keyword in ["items", "additionalProperties"] {
        if old.node[keyword].is_object() {
            let (old, new) = (old.at(&old.node[keyword]), new.at(&new.node[keyword]));
            compare_schemas(&format!("{path}[]"), old, new, broken);
        }
    }
}

/// Whether `new` is `old` with additions at most.
fn includes(new: &Value, old: &Value) -> bool {
    match old {
        Value::Object(old) => {
            new.is_object() && old.iter().all(|(key, field)| includes(&new[key], field))
        }
        Value::Array(old) => old.iter().all(|item| list(new).iter().any(|own| includes(own, item))),
        _ => new == old,
    }
}

/// What a released chart offered and the current one does not.
fn incompatibilities(old: &Value, new: &Value) -> Vec<String> {
    let mut broken = Vec::new();
    compare_schemas(
        "values",
        Schema::new(&old["values"]),
        Schema::new(&new["values"]),
        &mut broken,
    );
    for (name, resource) in fields(&old["resources"]) {
        let current = &new["resources"][name];
        for key in ["group", "scope", "names"] {
            if !includes(&current[key], &resource[key]) {
                broken.push(format!("{name}: {key} was {}", resource[key]));
            }
        }
        for version in list(&resource["versions"]) {
            let same = list(&current["versions"]).iter().find(|own| own["name"] == version["name"]);
            let same = same.unwrap_or(&Value::Null);
            for key in ["served", "subresources", "additionalPrinterColumns"] {
                if !includes(&same[key], &version[key]) {
                    broken.push(format!("{name}: {key} was {}", version[key]));
                }
            }
            let [old, new] =
                [version, same].map(|of| Schema::new(&of["schema"]["openAPIV3Schema"]));
            compare_schemas(name, old, new, &mut broken);
        }
    }
    broken
}

fn released_chart(release: Release) -> Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(released_file(&release.file(FILE)))?)?)
}

#[test]
fn released_chart_values_and_resource_fields_are_accepted() -> Result<()> {
    if !tests::installed::kubernetes() {
        return Ok(());
    }
    let (current, shell) = (describe(Path::new("."))?, Shell::new()?);
    for release in Release::ALL.into_iter().filter(|release| *release >= Release::V0_3) {
        let released = released_chart(release)?;
        let broken = incompatibilities(&released, &current);
        ensure!(broken.is_empty(), "the chart differs from {release}:\n{}", broken.join("\n"));
        // Users keep a copy of the release's values.yaml.
        std::fs::write(shell.dir.path().join("values.json"), released["defaults"].to_string())?;
        shell
            .sh(&format!(r#"helm template {CHART} --kube-version 1.34.0 -f "$DIR/values.json""#))?;
    }
    Ok(())
}

#[test]
fn a_chart_may_gain_fields_and_choices_but_not_lose_them() -> Result<()> {
    let released = released_chart(Release::V0_3)?;
    let cluster = "/resources/clusters.sixfold.io";
    let fields = format!("{cluster}/versions/0/schema/openAPIV3Schema/properties");
    let (spec, status) = (format!("{fields}/spec"), format!("{fields}/status/properties"));
    let field = |name: &str| format!("{spec}/properties/{name}");
    let value = |name: &str| format!("/values/properties/{name}");
    for (parent, key, changed, is_compatible) in [
        (format!("{spec}/properties"), "added", json!({ "type": "string" }), true),
        (field("instances"), "maximum", json!(32), true),
        (field("deletionPolicy"), "enum", json!(["Retain", "Snapshot", "Delete"]), true),
        (field("user"), "description", json!("Another text."), true),
        (value("backup/properties/url"), "pattern", json!("^(s3://.+|off)?$|^gs://"), true),
        (value("topologyKey"), "type", json!(["string", "null"]), true),
        (format!("{spec}/properties"), "stopped", Value::Null, false),
        (format!("{status}/members/items/properties"), "zone", Value::Null, false),
        (spec.clone(), "required", json!(["engine"]), false),
        (field("instances"), "maximum", json!(15), false),
        (field("instances"), "default", json!(2), false),
        (field("engine"), "enum", json!(["postgresql", "mysql"]), false),
        (field("user"), "pattern", json!("^[a-z]+$"), false),
        (field("cacheSize"), "x-kubernetes-int-or-string", Value::Null, false),
        (format!("{cluster}/names"), "shortNames", json!(["sf"]), false),
        (format!("{cluster}/versions/0"), "served", json!(false), false),
        (value("storage/properties"), "drainedTo", Value::Null, false),
        (value("storage/properties/nodesPerZone"), "minimum", json!(3), false),
        (value("image/properties/tag"), "type", json!("string"), false),
        ("/values/definitions/size".to_owned(), "pattern", json!("^[0-9]+Gi$"), false),
    ] {
        let mut current = released.clone();
        current.pointer_mut(&parent).with_context(|| parent.clone())?[key] = changed;
        let broken = incompatibilities(&released, &current);
        ensure!(broken.is_empty() == is_compatible, "{parent}/{key}: {broken:?}");
    }
    Ok(())
}
