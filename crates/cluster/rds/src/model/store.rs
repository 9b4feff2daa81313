//! Typed documents in the control store, changed by compare-and-set.

use registry::{Client, Document, DocumentWrite, ProblemCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Error, Result};

/// The code of an error after which an action starts again. No client sees it.
pub(crate) const CONFLICT: &str = "Conflict";

impl From<registry::Error> for Error {
    fn from(error: registry::Error) -> Error {
        match error.code() {
            Some(ProblemCode::Changed) => Error::new(CONFLICT, error),
            Some(ProblemCode::TooFewNodes) => Error::new("InsufficientDBInstanceCapacity", error),
            Some(ProblemCode::NotReady | ProblemCode::InUse) => {
                Error::new("InvalidDBClusterStateFault", error)
            }
            Some(ProblemCode::Invalid | ProblemCode::NotFound) => Error::value(error),
            _ => Error::unavailable(error),
        }
    }
}

/// A document as it was read.
#[derive(Clone, Debug)]
pub(crate) struct Stored<T> {
    pub key: String,
    /// 0 if it does not exist yet.
    pub version: u64,
    pub value: T,
}

impl<T: Serialize + DeserializeOwned> Stored<T> {
    pub fn new(key: String, value: T) -> Stored<T> {
        Stored { key, version: 0, value }
    }

    fn read(Document { key, version, value }: Document) -> Result<Stored<T>> {
        match serde_json::from_value(value) {
            Ok(value) => Ok(Stored { key, version, value }),
            Err(error) => Err(Error::new("InternalFailure", format!("cannot read {key}: {error}"))),
        }
    }

    /// Writes it, unless it has changed since it was read.
    pub fn save(&mut self, control: &Client) -> Result<()> {
        let value = serde_json::to_value(&self.value).expect("records are plain values");
        self.version = self.write(control, Some(value))?;
        Ok(())
    }

    /// Deletes it, on the same condition.
    pub fn delete(&self, control: &Client) -> Result<()> {
        self.write(control, None).map(drop)
    }

    fn write(&self, control: &Client, value: Option<serde_json::Value>) -> Result<u64> {
        let write = DocumentWrite { key: self.key.clone(), expected: Some(self.version), value };
        Ok(control.write_documents(vec![write])?)
    }
}

pub(crate) fn list<T: Serialize + DeserializeOwned>(
    control: &Client,
    folder: &str,
) -> Result<Vec<Stored<T>>> {
    control.documents(folder)?.into_iter().map(Stored::read).collect()
}

pub(crate) fn get<T: Serialize + DeserializeOwned>(
    control: &Client,
    key: &str,
) -> Result<Option<Stored<T>>> {
    control.document(key)?.map(Stored::read).transpose()
}

/// Changes a document, or its default, again and again until no other write comes between.
pub(crate) fn update<T: Serialize + DeserializeOwned + Default>(
    control: &Client,
    key: &str,
    change: impl Fn(&mut T),
) -> Result<()> {
    loop {
        let mut stored =
            get(control, key)?.unwrap_or_else(|| Stored::new(key.into(), T::default()));
        change(&mut stored.value);
        match stored.save(control) {
            Err(error) if error.code == CONFLICT => {}
            outcome => return outcome,
        }
    }
}
