//! Makes one change in several regions, which have no common transaction (rule A9).

use crate::errors::CONFLICT;
use crate::{Error, Result};

/// Changes the regions in order. After a failure it undoes the change, and names the regions that may still have it.
pub(crate) fn change_all<R>(
    regions: &[(&str, R)],
    change: &mut dyn FnMut(&str, &R) -> Result<()>,
    undo: &dyn Fn(&R) -> Result<()>,
) -> Result<()> {
    for (index, (name, region)) in regions.iter().enumerate() {
        let Err(error) = change(name, region) else { continue };
        // A write without an answer may have happened. After a conflict the region has another request's change.
        let changed = &regions[..index + usize::from(error.code != CONFLICT)];
        let kept = changed.iter().filter(|(_, region)| undo(region).is_err());
        let kept: Vec<&str> = kept.map(|(name, _)| *name).collect();
        if kept.is_empty() {
            return Err(error);
        }
        return Err(Error::unavailable(format!(
            "the change failed in region {name} ({error}), and may remain in {}; repeat the request",
            kept.join(", ")
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A region's value, and how many more writes it takes.
    type Region = (Cell<&'static str>, Cell<u32>);

    fn write((value, writes): &Region, new: &'static str) -> Result<()> {
        writes.set(writes.get().checked_sub(1).ok_or_else(|| Error::unavailable("no answer"))?);
        value.set(new);
        Ok(())
    }

    fn attempt(writes: [u32; 3]) -> (Result<()>, [&'static str; 3]) {
        let [north, west, east] = writes.map(|writes| (Cell::new("old"), Cell::new(writes)));
        let regions = [("north", north), ("west", west), ("east", east)];
        let outcome = change_all(&regions, &mut |_, region| write(region, "new"), &|region| {
            write(region, "old")
        });
        (outcome, regions.map(|(_, (value, _))| value.get()))
    }

    #[test]
    fn a_failure_in_one_region_leaves_the_old_value_in_the_others_or_names_them() {
        assert!(matches!(attempt([1, 1, 1]), (Ok(()), ["new", "new", "new"])));
        assert!(matches!(attempt([2, 2, 0]), (Err(_), ["old", "old", "old"])));
        let (outcome, values) = attempt([1, 0, 2]);
        assert_eq!(values, ["new", "old", "old"]);
        let said = outcome.expect_err("west does not answer").to_string();
        assert!(said.contains("may remain in north, west;"), "{said}");
    }
}
