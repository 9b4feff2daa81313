//! Which source and which resource a volume is being made for, until its cluster's record says so.
//! Nothing is recorded while the source is failing, so that a volume made by hand does not pass for its result.

use anyhow::Result;
use registry::{Client, DeleteVolume, DocumentWrite};
use serde::{Deserialize, Serialize};

use super::spec::Source;
use crate::api::Object;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub source: String,
    /// Its uid.
    pub resource: Option<String>,
}

impl Origin {
    pub fn new(source: &Source, resource: &Object) -> Origin {
        Origin { source: source.origin(), resource: resource.metadata.uid.clone() }
    }
}

fn key(volume: &str) -> String {
    format!("kubernetes/origins/{volume}")
}

pub fn read(control: &Client, volume: &str) -> Result<Option<Origin>> {
    Ok(control
        .document(&key(volume))?
        .map(|document| serde_json::from_value(document.value))
        .transpose()?)
}

pub fn write(control: &Client, volume: &str, origin: Option<Origin>) -> Result<()> {
    if read(control, volume)? != origin {
        let value = origin.map(serde_json::to_value).transpose()?;
        control.write_documents(vec![DocumentWrite { key: key(volume), expected: None, value }])?;
    }
    Ok(())
}

/// For a volume that never got its record. It is deleted if the resource with this uid has made it.
pub fn abandon(control: &Client, name: &str, deleter: Option<&str>) -> Result<()> {
    let Some(origin) = read(control, name)? else { return Ok(()) };
    if let Some(volume) = control.volume_named(name)? {
        if deleter.is_none() || origin.resource.as_deref() != deleter {
            return Ok(());
        }
        control.delete_volume(volume.id, &DeleteVolume { force: false })?;
    }
    write(control, name, None)
}
