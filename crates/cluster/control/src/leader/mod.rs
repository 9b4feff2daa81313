//! Leadership among control processes: the [`election`], and the [`terms`] that a process serves.

pub(crate) mod election;
pub(crate) mod terms;
