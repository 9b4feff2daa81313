//! Which of the ledger's numbered rows a database must have, may have, and must not have.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

/// A row that the client sent during one step.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub number: i64,
    /// It was sent before the command was started.
    pub is_early: bool,
    /// It was durable before the command was started.
    pub was_durable: bool,
    /// It was sent in the session that was open when the command was started.
    pub is_first_session: bool,
    pub is_acknowledged: bool,
}

/// Any other row must be absent.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    required: BTreeSet<i64>,
    /// Each list is in the order of its commits, so the database has a prefix of it.
    optional: Vec<Vec<i64>>,
}

impl Rows {
    pub fn require(&mut self, number: i64) {
        self.required.insert(number);
    }

    /// These rows and the attempts that may have got here, of which the acknowledged ones that are `certain` have.
    pub fn with<'a>(
        &self,
        attempts: impl IntoIterator<Item = &'a Attempt>,
        is_certain: impl Fn(&Attempt) -> bool,
    ) -> Rows {
        let (mut rows, mut in_order) = (self.clone(), Vec::new());
        for attempt in attempts {
            if !attempt.is_acknowledged {
                rows.optional.push(vec![attempt.number]);
            } else if is_certain(attempt) {
                rows.require(attempt.number);
            } else {
                in_order.push(attempt.number);
            }
        }
        rows.optional.push(in_order);
        rows
    }

    /// The rows that must be there and are not.
    pub fn missing_from(&self, found: &BTreeSet<i64>) -> Vec<i64> {
        self.required.difference(found).copied().collect()
    }

    /// Checks what a database has. From now on it must have exactly that.
    pub fn settle(&mut self, found: BTreeSet<i64>) -> Result<()> {
        let lost = self.missing_from(&found);
        ensure!(lost.is_empty(), "acknowledged rows are missing: {lost:?}");
        let is_optional = |number: &&i64| self.optional.iter().any(|list| list.contains(number));
        let foreign: Vec<_> =
            found.difference(&self.required).filter(|number| !is_optional(number)).collect();
        ensure!(foreign.is_empty(), "rows of another history are there: {foreign:?}");
        for list in &self.optional {
            let mut rest = list.iter().skip_while(|number| found.contains(number));
            let gap = rest.next();
            let later = rest.find(|number| found.contains(number));
            ensure!(later.is_none(), "row {later:?} is there without the earlier {gap:?}");
        }
        *self = Rows { required: found, optional: Vec::new() };
        Ok(())
    }
}

#[test]
fn a_lost_row_a_foreign_row_and_a_gap_are_found() {
    let attempt = |number| Attempt {
        number,
        is_early: true,
        was_durable: number == 1,
        is_first_session: true,
        is_acknowledged: number != 4,
    };
    let rows = Rows::default().with(&[1, 2, 3, 4].map(attempt), |attempt| attempt.was_durable);
    let settle = |found: &[i64]| rows.clone().settle(found.iter().copied().collect());
    for right in [&[1][..], &[1, 2], &[1, 4], &[1, 2, 3, 4]] {
        assert!(settle(right).is_ok(), "{right:?}");
    }
    for wrong in [&[][..], &[2], &[1, 3], &[1, 5]] {
        assert!(settle(wrong).is_err(), "{wrong:?}");
    }
}
