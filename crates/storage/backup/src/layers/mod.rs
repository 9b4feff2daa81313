//! Reads and writes the objects of formats 2 and 3.
//!
//! Reading order: `objects` (one volume's objects), `log` (finding and reading log objects), `saves` (page files);
//! for format 2, `runs` (delta files) and `piece` (a key range at a position); `needs` (what an index keeps), `pin`
//! (what a restore keeps).

pub(crate) mod log;
pub(crate) mod needs;
pub(crate) mod objects;
pub(crate) mod piece;
pub(crate) mod pin;
pub(crate) mod runs;
pub(crate) mod saves;
