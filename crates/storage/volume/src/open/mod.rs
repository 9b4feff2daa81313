//! Opening a volume: a new epoch from the control plane ([`epoch`]), then recovery on the nodes ([`mod@recover`]).

pub mod epoch;
pub mod recover;
pub mod retry;
