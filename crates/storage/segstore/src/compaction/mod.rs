//! What to flush and merge, and how page files are merged. Nothing here knows the store: `background` runs it.
//!
//! Reading order: [`policy`], [`pressure`], [`ledger`], [`dense`], [`usage`] and [`estimates`] (choosing), [`fold`] (parts
//! into images), [`patch`] (pages from peers), [`sources`], [`merge`], [`work`] (the state between two units of work).

pub(crate) mod dense;
pub(crate) mod estimates;
pub(crate) mod fold;
pub(crate) mod ledger;
pub(crate) mod merge;
pub(crate) mod patch;
pub(crate) mod policy;
pub(crate) mod pressure;
pub(crate) mod sources;
pub(crate) mod usage;
pub(crate) mod work;

pub(crate) use policy::Merge;
pub(crate) use work::Work;
