//! The writer role.
//!
//! Reading order: [`ship`] (the commit path), [`wakeup`], [`maintenance`], [`threads`], [`serve`].

pub mod maintenance;
mod parameters;
pub mod serve;
pub mod ship;
pub mod threads;
pub mod wakeup;
