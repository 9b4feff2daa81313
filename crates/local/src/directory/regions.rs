//! Finds the other regions of a development cluster: the first is in `DIR`, each other in `DIR/regions/NAME`.

use std::path::Path;

use super::layout::Layout;
use super::saved::{Regions, Saved};

/// The directory of a region, as seen from any of them.
pub(crate) fn layout_of(layout: &Layout, regions: &Regions, name: &str) -> Layout {
    let up = if regions.is_later() { 2 } else { 0 };
    let first = layout.dir.ancestors().nth(up).unwrap_or(&layout.dir);
    let is_first = regions.all.first().is_some_and(|first| first == name);
    Layout { dir: if is_first { first.to_owned() } else { first.join("regions").join(name) } }
}

/// Every region's name and control plane; of a cluster without regions, its own with an empty name.
pub fn controls(layout: &Layout, saved: &Saved) -> Vec<(String, String)> {
    let own = (saved.regions.name.clone(), saved.control().to_owned());
    let other = |name: &String| {
        let theirs = layout_of(layout, &saved.regions, name).load().ok()??;
        Some((name.clone(), theirs.control().to_owned())).filter(|(_, control)| !control.is_empty())
    };
    let others = saved.regions.all.iter().filter(|name| **name != saved.regions.name);
    std::iter::once(own).chain(others.filter_map(other)).collect()
}

/// The cluster that `REGION` or `REGION/NAME` stands for, and `NAME`. `None` if there is no such region.
fn resolve<'a>(layout: &Layout, name: &'a str) -> Option<(Layout, Option<&'a str>)> {
    let (region, member) =
        name.split_once('/').map_or((name, None), |(region, of)| (region, Some(of)));
    let regions = layout.load().ok().flatten().map(|saved| saved.regions).unwrap_or_default();
    let is_region = regions.all.iter().any(|known| known == region);
    is_region.then(|| (layout_of(layout, &regions, region), member))
}

/// For tests: where other regions reach a region's `control` or `stream`, if that is through a proxy.
pub(crate) fn through<'a>(saved: &'a Saved, what: &str, region: &str) -> Option<&'a String> {
    saved.through.get(&format!("{what}@{region}"))
}

/// The cluster and the process that a name stands for; no process if it is a whole region's.
pub(crate) fn target<'a>(dir: &Path, name: &'a str) -> anyhow::Result<(Layout, Option<&'a str>)> {
    let layout = Layout::new(dir)?;
    Ok(resolve(&layout, name).unwrap_or((layout, Some(name))))
}
