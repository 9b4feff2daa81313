//! What a change of the primary region does to replication slots and subscriptions (rule O11).

use anyhow::Context as _;
use registry::{Client, GlobalView};

use crate::replication::{self, gap_warning_for, slots_warning};
use crate::{engines, volumes};

const SLOTS_STAY: &str = "replication slots stay in their region, so their consumers need new slots and a new copy of the data";

/// The slots that a switchover would lose, and a warning of that. `primary` is that region's control plane.
pub(super) fn slots_left_behind(
    primary: &Client,
    view: &GlobalView,
) -> (Vec<String>, Option<String>) {
    if !engines::of(&view.config.engine).has_replication_slots() {
        return (Vec::new(), None);
    }
    let read = || {
        let region = view.config.region(view.config.primary()).context("there is no primary")?;
        replication::slots(primary, volumes::find(primary, &region.volume)?.id)
    };
    match read() {
        Ok(slots) => {
            let warning = slots_warning(&slots.usable, "will be");
            (slots.usable, warning)
        }
        Err(error) => (Vec::new(), Some(format!("{SLOTS_STAY}; they cannot be listed: {error:#}"))),
    }
}

/// Names the slots that a switchover would lose. `primary` is that region's control plane.
#[must_use]
pub fn switchover_warning(primary: &Client, view: &GlobalView) -> Option<String> {
    slots_left_behind(primary, view).1
}

/// What a failover to region `to` does to slots and subscriptions. Without a writer, they cannot be named.
#[must_use]
pub fn failover_warnings(view: &GlobalView, to: &str) -> Vec<String> {
    if view.config.primary() == to || !engines::of(&view.config.engine).has_replication_slots() {
        return Vec::new();
    }
    vec![SLOTS_STAY.to_owned(), gap_warning_for("any subscriptions")]
}
