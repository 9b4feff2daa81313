//! A copy does not act on the world until its owner activates it, for any engine (rules D160 to D162).
//!
//! Reading order: `stamp` (what a volume stores, and whether it is a copy), `activator` (the writer's part).

mod activator;
mod stamp;

pub use activator::{Activator, Workers};
pub use stamp::{Identity, Stamp};
