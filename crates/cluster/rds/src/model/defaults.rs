//! The engines' parameters with their defaults. Finding them runs the server, so they are kept.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use engine::DefaultParameter;
use registry::EngineVersion;
use serde_json::{Value, json};

use super::engines;
use crate::{Error, Result};

/// Descriptions, by the parameters' names.
pub(crate) type Described = BTreeMap<String, Value>;

/// By family.
#[derive(Default)]
pub(crate) struct Defaults(Mutex<BTreeMap<String, Described>>);

impl Defaults {
    pub fn of(&self, engine: &EngineVersion) -> Result<Described> {
        let (mut known, family) =
            (self.0.lock().unwrap_or_else(PoisonError::into_inner), engines::family(engine));
        if let Some(described) = known.get(&family) {
            return Ok(described.clone());
        }
        let all = admin::engines::of(engine).default_parameters(engine);
        let all = all.map_err(|error| {
            Error::combination(format!(
                "the API server cannot list the defaults of {engine}: {error:#}"
            ))
        })?;
        let described = all
            .iter()
            .map(|parameter| (parameter.name.clone(), describe(engine, parameter)))
            .collect();
        Ok(known.entry(family).or_insert(described).clone())
    }
}

fn describe(engine: &EngineVersion, parameter: &DefaultParameter) -> Value {
    let of_class = engine.profile().class_defaults.iter().find(|(name, _)| *name == parameter.name);
    json!({
        "ParameterName": parameter.name,
        "ParameterValue": of_class.map_or(parameter.value.as_str(), |(_, formula)| formula),
        "Description": parameter.description,
        "Source": if parameter.is_ours || of_class.is_some() { "system" } else { "engine-default" },
        "ApplyType": if parameter.needs_restart { "static" } else { "dynamic" },
        "ApplyMethod": "pending-reboot",
        "DataType": parameter.data_type,
        "AllowedValues": parameter.allowed_values,
        "IsModifiable": parameter.is_modifiable,
        "SupportedEngineModes": ["provisioned"],
    })
}
