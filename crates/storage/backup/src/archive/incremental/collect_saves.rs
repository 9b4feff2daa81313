//! Deletes the saves and page files that no position needs any more (rule B55).
//!
//! A save names only its own files and those of the save before it, and names ascend. So all that a series needs of a
//! group is what the save of its first point names, and everything with a later name. A group is looked at only if that
//! has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::format::id::{Id, Kind};
use crate::format::root::Root;
use crate::format::save_table::Saves;
use crate::layers::objects::{Missing, Objects, is_damage};

/// The most names that one listing keeps, which bounds memory.
const GARBAGE_MAX: usize = 20_000;

/// What stays of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Kept {
    /// Every object with such a name.
    names: Vec<Range<Id>>,
    /// These saves, with their files.
    saves: BTreeSet<Id>,
    /// The same, unless they are gone: a restore pins before it checks that.
    pinned: BTreeSet<Id>,
}

/// The groups that have no garbage, each with what it was swept for.
pub(super) type Swept = BTreeMap<u32, Kept>;

/// What an index needs of all groups.
struct Needs {
    /// Each retained series' names, and the saves of its first point.
    series: Vec<(Range<Id>, Saves)>,
    snapshots: Vec<Saves>,
}

impl Needs {
    fn read(objects: Objects<'_>, root: &Root) -> anyhow::Result<Needs> {
        let mut needs = Needs { series: Vec::new(), snapshots: Vec::new() };
        let mut end = Id { generation: u64::MAX, number: u64::MAX };
        for series in root.series.iter().rev() {
            let Some(table) = &series.saves else { continue };
            let names = table.begun..std::mem::replace(&mut end, table.begun);
            if series.is_retained() {
                let first = series.first.map(|first| objects.saves_at(table, first.end));
                needs.series.push((names, first.transpose()?.unwrap_or_default()));
            }
            for point in root.snapshot_points(series) {
                needs.snapshots.push(objects.saves_at(table, point.end)?);
            }
        }
        Ok(needs)
    }

    fn of(&self, group: u32, pinned: &BTreeSet<(u32, Id)>) -> Kept {
        let save = |saves: &Saves| saves.groups.get(&group).map(|save| save.id);
        let names =
            |(names, first): &(Range<Id>, Saves)| save(first).unwrap_or(names.start)..names.end;
        let firsts = self.series.iter().map(|(_, first)| first);
        let pinned = pinned.range((group, Id::default())..).take_while(|(of, _)| *of == group);
        Kept {
            names: self.series.iter().map(names).collect(),
            saves: firsts.chain(&self.snapshots).filter_map(save).collect(),
            pinned: pinned.map(|(_, id)| *id).collect(),
        }
    }
}

/// Sweeps the groups that are not `swept` for what they keep now. Objects from `unfinished` on stay. Returns whether
/// garbage may be left.
pub(super) fn collect(
    (objects, root): (Objects<'_>, &Root),
    (unfinished, pinned): (Id, &BTreeSet<(u32, Id)>),
    swept: &mut Swept,
) -> anyhow::Result<bool> {
    let folders = objects.bucket.list(&Kind::Pages.of(objects.volume))?;
    let needs = Needs::read(objects, root)?;
    let mut is_left = !pinned.is_empty();
    for group in folders.iter().filter_map(|name| u32::from_str_radix(name, 16).ok()) {
        let kept = needs.of(group, pinned);
        if swept.get(&group) == Some(&kept) {
            continue;
        }
        swept.remove(&group);
        match sweep(objects, root, group, &kept, unfinished) {
            Ok(true) => drop(swept.insert(group, kept)),
            Ok(false) => is_left = true,
            // Nothing says which files a save without its list needs.
            Err(error) if is_damage(&error) => {
                objects.check_claim()?;
                let (volume, error) = (objects.volume, format!("{error:#}"));
                tracing::warn!(%volume, group, error, "keeping all of a group's page files");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(is_left)
}

/// Returns whether it has deleted all that is not kept.
fn sweep(
    objects: Objects<'_>,
    root: &Root,
    group: u32,
    kept: &Kept,
    unfinished: Id,
) -> anyhow::Result<bool> {
    let mut named = BTreeSet::new();
    for id in kept.saves.union(&kept.pinned) {
        match objects.save(group, *id) {
            Ok(save) => named.extend(save.parts().map(|(part, _)| part).chain([*id])),
            Err(error) if error.is::<Missing>() && !kept.saves.contains(id) => {}
            Err(error) => return Err(error),
        }
    }
    let (folder, mut garbage, mut is_all) = (objects.folder(group).path(), Vec::new(), true);
    objects.bucket.visit(&folder, &mut |entry| {
        let is_kept = |id: &Id| named.contains(id) || kept.names.iter().any(|of| of.contains(id));
        match Id::parse(entry).filter(|id| !is_kept(id)) {
            Some(id) if id < unfinished && garbage.len() < GARBAGE_MAX => {
                garbage.push(entry.to_owned())
            }
            Some(_) => is_all = false,
            None => {}
        }
    })?;
    objects.delete_all(root.id(), &folder, &garbage).map(|()| is_all)
}
