//! Which volume had a name when (rules B30 to B32). Restores, listings and deletions all ask this.
//!
//! Reading order: `stored` (the tenures in the bucket), `records` (those and the indexes), `name` (the answers for one name).

mod name;
mod records;
mod stored;
#[cfg(test)]
mod tests;

pub use name::{Name, Period};
pub use records::History;
pub use stored::tenures;
pub(crate) use stored::{forget_unused, record};
