//! What this thread is doing, as far as the hooks have seen.

use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// It runs no statement. Background threads never do.
    Outside,
    Running,
    Committing,
}

thread_local! {
    static PHASE: Cell<Phase> = const { Cell::new(Phase::Outside) };
}

pub fn get() -> Phase {
    PHASE.get()
}

pub(super) fn replace(phase: Phase) -> Phase {
    PHASE.replace(phase)
}
