//! The requests by which `dev up`, `replica add` and `dev serve` get ordinary clusters with their familiar names and ports.
//!
//! Reading order: [`requests`], [`parameters`], [`main`] (what the options of `dev up` change).

pub(crate) mod main;
pub(crate) mod parameters;
pub(crate) mod requests;
