//! A cluster's directory.
//!
//! Reading order: [`names`], [`layout`] (its files), [`saved`] (`dev.json`), [`ports`], [`create`], [`regions`].

mod create;
pub(crate) mod layout;
pub(crate) mod names;
pub(crate) mod ports;
pub(crate) mod regions;
pub(crate) mod saved;
pub(crate) mod saved_duration;
#[cfg(test)]
pub(crate) mod tests;
