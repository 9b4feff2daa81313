//! Replaces the records with those that a recovery has rebuilt.

use std::cell::OnceCell;
use std::sync::Arc;

use anyhow::Context as _;

use super::election::Leadership;
use super::format::{
    CLUSTER_PATH, FORMAT, FORMAT_PATH, LAST_PATH, RECOVERING_PATH, load_with_groups, owner,
};
use super::handle::{CHANGES_AT_ONCE, Store};
use super::meta::{MetaStore, Write};
use super::records;
use super::state::{Change, State};

impl Store {
    /// Replaces every record of storage, and removes the others that are out of date with it. That takes several
    /// steps; until the last, [`Store::load`] refuses the store.
    pub fn replace(
        meta: Arc<dyn MetaStore>,
        leadership: Arc<Leadership>,
        state: &State,
    ) -> anyhow::Result<()> {
        let done = |written: Option<u64>| written.context("the leader lease expired");
        let mut begin = vec![
            Write::put(RECOVERING_PATH, String::new()),
            Write::put(LAST_PATH, String::new()),
            Write::put(CLUSTER_PATH, state.cluster.to_string()),
        ];
        let found = owner(&*meta)?.map(|_| load_with_groups(&*meta)).transpose()?;
        begin.extend(found.is_none().then(|| Write::put(FORMAT_PATH, FORMAT.to_owned())));
        let (old, mut groups) = found.unwrap_or_default();
        // A volume may come back whose deletion the nodes have missed.
        groups.garbage.append(&mut groups.obsolete);
        let last = done(meta.write(&[leadership.held()], &begin)?)?;
        let mut store = Store { meta, leadership, last, groups: OnceCell::from(groups) };
        let nodes = state.nodes.values().cloned().map(Change::Node);
        let volumes = state.volumes.values().cloned().map(Change::Volume);
        let deleted = state.deleted.values().cloned().map(Change::Deleted);
        for some in deleted.chain(nodes).collect::<Vec<_>>().chunks(CHANGES_AT_ONCE) {
            done(store.write(some)?)?;
        }
        let globals = state.globals.values().map(|record| Change::Global(Box::new(record.clone())));
        for change in volumes.chain(globals) {
            done(store.write(&[change])?)?;
        }
        let nodes = old.nodes.keys().filter(|name| !state.nodes.contains_key(name));
        let volumes = old.volumes.keys().filter(|id| !state.volumes.contains_key(id));
        let globals = old.globals.keys().filter(|id| !state.globals.contains_key(*id));
        let gone = nodes
            .map(|name| format!("nodes/{name}"))
            .chain(volumes.map(|id| format!("volumes/{id}")))
            .chain(globals.map(|id| format!("global/{id}")))
            .chain(records::outdated(&*store.meta, state)?);
        // The next leader finds the group records of these volumes to be garbage.
        for path in gone.chain([RECOVERING_PATH.to_owned()]) {
            done(store.step(vec![Write::remove(&path)])?)?;
        }
        Ok(())
    }
}
