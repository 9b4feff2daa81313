//! Reads and writes the objects of format 2.
//!
//! Reading order: `objects` (one volume's objects), `runs` (delta files), `piece` (a key range at a position), `log`
//! (finding and reading log objects), `needs` (what an index keeps), `pin` (what a restore keeps).

pub(crate) mod log;
pub(crate) mod needs;
pub(crate) mod objects;
pub(crate) mod piece;
mod pin;
pub(crate) mod runs;
