//! Compare-and-set on documents. Pure (rule C65).

use std::collections::{BTreeMap, BTreeSet};

use registry::{
    DOCUMENT_BYTES_MAX, DOCUMENT_WRITES_MAX, Document, DocumentTransaction, DocumentWrite, Problem,
    ProblemCode, is_document_key,
};

use crate::error::problem;
use crate::store::records::RecordChange;

fn check(transaction: &DocumentTransaction) -> Result<(), String> {
    let writes = &transaction.writes;
    let keys: BTreeSet<&str> = writes.iter().map(|write| write.key.as_str()).collect();
    let mut values = writes.iter().filter_map(|write| write.value.as_ref());
    if transaction.version == 0 {
        Err("a document's version cannot be 0".to_owned())
    } else if writes.len() > DOCUMENT_WRITES_MAX || keys.len() < writes.len() {
        Err(format!("a transaction writes at most {DOCUMENT_WRITES_MAX} documents, each once"))
    } else if keys.iter().any(|key| key.is_empty() || !is_document_key(key)) {
        Err("a document's key has 1 to 512 ASCII letters, digits or `/-_.:`".to_owned())
    } else if values.any(|value| value.to_string().len() > DOCUMENT_BYTES_MAX) {
        Err(format!("a document has at most {DOCUMENT_BYTES_MAX} bytes"))
    } else {
        Ok(())
    }
}

/// The changes of a transaction; none if it has been applied already.
pub(crate) fn write(
    documents: &BTreeMap<String, Document>,
    transaction: DocumentTransaction,
) -> Result<Vec<RecordChange>, Problem> {
    check(&transaction).map_err(|why| problem(ProblemCode::Invalid, why))?;
    let DocumentTransaction { version, writes } = transaction;
    let current = |write: &DocumentWrite| documents.get(&write.key).map_or(0, |it| it.version);
    if writes.iter().all(|write| current(write) == write.value.as_ref().map_or(0, |_| version)) {
        return Ok(Vec::new());
    }
    let differs = |write: &&DocumentWrite| write.expected.is_some_and(|it| it != current(write));
    if let Some(write) = writes.iter().find(differs) {
        let message = format!("document {} has changed; read it again", write.key);
        return Err(problem(ProblemCode::Changed, message));
    }
    let change = |DocumentWrite { key, value, .. }| match value {
        Some(value) => RecordChange::Document(Document { key, version, value }),
        None => RecordChange::RemoveDocument(key),
    };
    Ok(writes.into_iter().map(change).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::records::Records;

    #[test]
    fn a_transaction_applies_whole_once_and_only_to_the_expected_versions() {
        let mut records = Records::default();
        let mut apply = |version, writes: &[(&str, u64, Option<u32>)]| {
            let writes = writes.iter().map(|&(key, expected, value)| DocumentWrite {
                key: key.to_owned(),
                expected: Some(expected),
                value: value.map(Into::into),
            });
            let transaction = DocumentTransaction { version, writes: writes.collect() };
            let changes = write(&records.documents, transaction).map_err(|it| it.code)?;
            let count = changes.len();
            changes.into_iter().for_each(|change| records.apply(change));
            Ok(count)
        };
        let first = [("a", 0, Some(1)), ("b", 0, Some(2))];
        assert_eq!(apply(7, &first), Ok(2));
        assert_eq!(apply(7, &first), Ok(0), "a repetition");
        assert_eq!(apply(8, &first), Err(ProblemCode::Changed));
        assert_eq!(apply(8, &[("a", 7, None), ("b", 6, Some(3))]), Err(ProblemCode::Changed));
        assert_eq!(apply(8, &[("a", 7, None), ("b", 7, Some(3))]), Ok(2));
        assert_eq!(apply(9, &[("a b", 0, Some(1))]), Err(ProblemCode::Invalid));
        assert_eq!(apply(9, &[("c", 0, Some(1)), ("c", 0, None)]), Err(ProblemCode::Invalid));
    }
}
