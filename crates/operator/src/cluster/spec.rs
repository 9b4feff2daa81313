//! A `Cluster`'s spec. The chart's CRD describes the fields, and checks what a schema can.

use std::collections::BTreeMap;

use registry::declarations::{Database, Role};
use registry::sizes::Size;
use registry::{EngineVersion, Parameters};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::api::{Condition, DeletionPolicy, invalid};

pub const FROM_BACKUP: &str = "a restore of its earlier backup";
const MEMORY_BYTES_MIN: u64 = 512 << 20;
const CACHE_BYTES_MIN: u64 = 64 << 20;

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    pub engine: Option<String>,
    pub version: Option<Value>,
    pub instances: usize,
    pub routers: Option<usize>,
    pub resources: Value,
    pub router_resources: Option<Value>,
    pub cache_size: Value,
    pub parameters: BTreeMap<String, Value>,
    /// By the number that ends an instance's name.
    pub instance_parameters: BTreeMap<String, BTreeMap<String, Value>>,
    pub user: Option<String>,
    pub database: Option<String>,
    pub password_secret: Option<SecretKey>,
    pub server_certificate_secret: Option<String>,
    pub auto_pause: Option<Value>,
    pub stopped: bool,
    pub write_forwarding: bool,
    pub pooler: Option<Pooling>,
    pub backup_retention: Option<Value>,
    pub source: Option<Source>,
    /// These two are in `source`, beside its kind.
    pub existing_backup: Option<ExistingBackup>,
    pub installation: Option<String>,
    pub roles: Vec<RoleSpec>,
    pub databases: Vec<Database>,
    pub hba: Vec<String>,
    pub upgrade: Option<UpgradeSpec>,
    pub snapshots: Vec<Schedule>,
    pub deletion_policy: DeletionPolicy,
    pub service: Value,
    pub allow_from: Option<Vec<Value>>,
    /// Fields of a pod's spec.
    pub scheduling: Map<String, Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub struct Pooling {
    pub connections: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub enum ExistingBackup {
    Restore,
    Ignore,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RoleSpec {
    #[serde(flatten)]
    pub role: Role,
    pub password_secret: Option<SecretKey>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct UpgradeSpec {
    pub method: UpgradeMethod,
    #[serde(default)]
    pub switchover: bool,
    #[serde(default)]
    pub ignore: Vec<admin::operation::IgnoredCheck>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub enum UpgradeMethod {
    InPlace,
    BlueGreen,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Schedule {
    pub name: String,
    pub schedule: String,
    pub keep: usize,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct SecretKey {
    pub name: String,
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Source {
    Clone {
        cluster: String,
    },
    Restore {
        cluster: String,
        time: Option<String>,
        snapshot: Option<String>,
    },
    Import {
        uri_secret: SecretKey,
        #[serde(default)]
        cutover: bool,
        #[serde(default)]
        ignore: Vec<String>,
        #[serde(default)]
        logical: bool,
    },
    /// What [`ExistingBackup::Restore`] has found.
    #[serde(skip)]
    Backup {
        url: String,
    },
}

impl Source {
    /// What the data came from. It is stored and compared, so its wording must stay.
    pub fn origin(&self) -> String {
        match self {
            Source::Clone { cluster } => format!("a clone of {cluster}"),
            Source::Restore { cluster, time, snapshot } => {
                format!(
                    "a restore of {cluster} at {}",
                    time.as_deref().or(snapshot.as_deref()).unwrap_or("the latest time")
                )
            }
            Source::Import { .. } => "an import".to_owned(),
            Source::Backup { .. } => FROM_BACKUP.to_owned(),
        }
    }

    pub fn cluster(&self) -> Option<&str> {
        match self {
            Source::Clone { cluster } | Source::Restore { cluster, .. } => Some(cluster),
            Source::Import { .. } | Source::Backup { .. } => None,
        }
    }
}

/// YAML makes numbers and booleans of what users mean as text, `on` included.
fn scalar(field: &str, value: &Value) -> Result<String, Condition> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(is_on) => Ok(if *is_on { "on" } else { "off" }.to_owned()),
        _ => Err(invalid(field, "expected a string, a number or a boolean")),
    }
}

fn parameters(field: &str, given: &BTreeMap<String, Value>) -> Result<Parameters, Condition> {
    let parse = |(name, value): (&String, &Value)| {
        Ok((name.to_ascii_lowercase(), scalar(&format!("{field}.{name}"), value)?))
    };
    given.iter().map(parse).collect()
}

fn bytes(field: &str, value: &Value) -> Result<Option<u64>, Condition> {
    if value.is_null() {
        return Ok(None);
    }
    // To Kubernetes `m` is a thousandth.
    let text = scalar(field, value)?;
    let parsed = parse_size::parse_size(&text).ok().filter(|_| !text.ends_with('m'));
    parsed
        .map(Some)
        .ok_or_else(|| invalid(field, format!("`{text}` is not a size such as 512Mi or 4Gi")))
}

pub fn seconds(field: &str, value: Option<&Value>) -> Result<Option<u64>, Condition> {
    let parse =
        |value| input::duration::seconds(&scalar(field, value)?).map_err(|why| invalid(field, why));
    Ok(value.map(parse).transpose()?.map(|duration| duration.as_secs()))
}

impl Spec {
    pub fn parse(mut spec: Value) -> serde_json::Result<Spec> {
        if let Some(Value::Object(mut source)) = spec.get_mut("source").map(Value::take) {
            for field in ["existingBackup", "installation"] {
                spec[field] = source.remove(field).into();
            }
            spec["source"] = (!source.is_empty()).then_some(source).into();
        }
        serde_json::from_value(spec)
    }

    pub fn memory_limit(&self) -> Result<Option<u64>, Condition> {
        bytes("resources.limits.memory", &self.resources["limits"]["memory"])
    }

    pub fn version(&self) -> Result<Option<String>, Condition> {
        self.version.as_ref().map(|version| scalar("version", version)).transpose()
    }

    /// Whether it allows this engine and version.
    pub fn accepts(&self, engine: &EngineVersion) -> bool {
        self.engine
            .as_deref()
            .is_none_or(|name| admin::engines::named(name) == Some(admin::engines::of(engine)))
            && self
                .version
                .as_ref()
                .is_none_or(|version| scalar("version", version).as_ref() == Ok(&engine.version))
    }

    /// For a new database: the newest that it allows, of those installed in ascending order.
    pub fn choose_engine(&self, installed: &[EngineVersion]) -> Result<EngineVersion, Condition> {
        let fits = |engine: &&EngineVersion| {
            self.accepts(engine)
                && (self.version.is_some() || !engine.profile().needs_version)
                && (self.engine.is_some() || admin::engines::of(engine).is_default())
        };
        installed.iter().rfind(fits).cloned().ok_or_else(|| self.explain_missing_engine(installed))
    }

    /// A spec that asks for MySQL is never advised to leave the version out, which would give MariaDB.
    fn explain_missing_engine(&self, installed: &[EngineVersion]) -> Condition {
        let title =
            |engine: &EngineVersion| format!("{} {}", engine.profile().server, engine.version);
        let version = self.version().ok().flatten().unwrap_or_default();
        let optional = admin::engines::all()
            .map(|engine| EngineVersion::new(engine.profile().name, &version))
            .find(|engine| engine.profile().needs_version);
        if let Some(wanted) = optional {
            if self.engine.is_none() {
                return invalid(
                    "engine",
                    format!("set it to {} for {}", wanted.name, title(&wanted)),
                );
            }
            if self.accepts(&wanted) {
                let advice = "add it with deploy/kubernetes/Containerfile.mysql, and give the chart that image";
                return invalid("version", format!("the image lacks {}; {advice}", title(&wanted)));
            }
        }
        let names = Vec::from_iter(installed.iter().map(title)).join(", ");
        let advice = "leave the version out, or build an image that has it";
        invalid("version", format!("the image has only {names}; {advice}"))
    }

    pub fn parameters(&self) -> Result<Parameters, Condition> {
        parameters("parameters", &self.parameters)
    }

    pub fn instance_parameters(&self) -> Result<BTreeMap<u32, Parameters>, Condition> {
        let parse = |(key, given): (&String, _)| {
            let field = format!("instanceParameters.{key}");
            let number =
                key.parse::<u32>().ok().filter(|number| *number > 0 && number.to_string() == *key);
            let why = "expected the number at the end of an instance's name, such as \"3\"";
            Ok((number.ok_or_else(|| invalid(&field, why))?, parameters(&field, given)?))
        };
        self.instance_parameters.iter().map(parse).collect()
    }

    pub fn cache_bytes(&self) -> Result<Option<u64>, Condition> {
        match bytes("cacheSize", &self.cache_size)? {
            Some(..CACHE_BYTES_MIN) => Err(invalid("cacheSize", "must be at least 64Mi")),
            size => Ok(size),
        }
    }

    /// What the server's memory settings are derived from, as for an instance class; none below 1 GiB.
    pub fn size(&self) -> Result<Option<Size>, Condition> {
        let (limits, requests) = (&self.resources["limits"], &self.resources["requests"]);
        let limit = self.memory_limit()?;
        if limit.is_some_and(|limit| limit < MEMORY_BYTES_MIN) {
            return Err(invalid("resources.limits.memory", "an instance needs at least 512Mi"));
        }
        // The request is all that the node holds free.
        let memory = bytes("resources.requests.memory", &requests["memory"])?.or(limit);
        let cpus = scalar("", &limits["cpu"]).or(scalar("", &requests["cpu"])).unwrap_or_default();
        let cpus = cpus
            .replace('m', "e-3")
            .parse::<f64>()
            .map_or(Size::SMALLEST.cpus, |cpus| (cpus.ceil() as u64).max(1));
        Ok(memory.and_then(|memory_bytes| Size::decode(&Size { memory_bytes, cpus }.encode())))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(fields: Value) -> Spec {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn ordinary_yaml_is_understood() {
        let given = spec(json!({
            "engine": "mariadb",
            "version": 10.11,
            "parameters": { "Jit": false, "random_page_cost": 1.1 },
            "resources": { "limits": { "memory": "1.5Gi", "cpu": "2500m" } },
            "cacheSize": "1e9",
        }));
        let installed =
            [("mysql", "10.11"), ("mysql", "11.8"), ("postgresql", "15"), ("postgresql", "17")]
                .map(|(name, version)| EngineVersion::new(name, version));
        assert_eq!(given.choose_engine(&installed).as_ref(), Ok(&installed[0]));
        assert_eq!(Spec::default().choose_engine(&installed).as_ref(), Ok(&installed[3]));
        assert_eq!(
            json!(given.parameters().unwrap()),
            json!({ "jit": "off", "random_page_cost": "1.1" })
        );
        assert_eq!(given.size(), Ok(Some(Size { memory_bytes: 3 << 29, cpus: 3 })));
        assert_eq!(given.cache_bytes(), Ok(Some(1_000_000_000)));
    }

    #[test]
    fn a_bad_size_is_refused_by_its_field() {
        for memory in ["900m", "100Mi", "lots", "", "-1Gi", "1e400", "99999999Ei"] {
            let refusal = spec(json!({ "resources": { "limits": { "memory": memory } } }))
                .size()
                .unwrap_err();
            assert!(refusal.message.starts_with("spec.resources.limits.memory: "), "{refusal}");
        }
    }
}
