//! Typed documents in the control store, changed by compare-and-set.

use registry::{Client, Document, DocumentWrite, Error, Problem, ProblemCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub type Result<T> = std::result::Result<T, Error>;

/// Whether a write was refused because the record had changed since it was read.
#[must_use]
pub fn is_conflict(error: &Error) -> bool {
    error.code() == Some(ProblemCode::Changed)
}

/// A document as it was read.
#[derive(Clone, Debug)]
pub struct Stored<T> {
    pub key: String,
    /// 0 if it does not exist yet.
    pub version: u64,
    pub value: T,
}

impl<T: Serialize + DeserializeOwned> Stored<T> {
    pub fn new(key: String, value: T) -> Stored<T> {
        Stored { key, version: 0, value }
    }

    pub(crate) fn read(Document { key, version, value }: Document) -> Result<Stored<T>> {
        match serde_json::from_value(value) {
            Ok(value) => Ok(Stored { key, version, value }),
            Err(error) => {
                let message = format!("cannot read {key}: {error}");
                Err(Error::Refused(Problem { code: ProblemCode::Mismatch, message }))
            }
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
        control.write_documents(vec![write])
    }
}

pub fn list<T: Serialize + DeserializeOwned>(
    control: &Client,
    folder: &str,
) -> Result<Vec<Stored<T>>> {
    control.documents(folder)?.into_iter().map(Stored::read).collect()
}

pub fn get<T: Serialize + DeserializeOwned>(
    control: &Client,
    key: &str,
) -> Result<Option<Stored<T>>> {
    control.document(key)?.map(Stored::read).transpose()
}

/// Changes a document, or its default, again and again until no other write comes between.
pub fn update<T: Serialize + DeserializeOwned + Default>(
    control: &Client,
    key: &str,
    change: impl Fn(&mut T),
) -> Result<()> {
    loop {
        let mut stored =
            get(control, key)?.unwrap_or_else(|| Stored::new(key.into(), T::default()));
        change(&mut stored.value);
        match stored.save(control) {
            Err(error) if is_conflict(&error) => {}
            outcome => return outcome,
        }
    }
}
