//! Finding damage and repairing it in place. A segment that is lost altogether is copied instead (`copy`).
//!
//! Reading order: [`damage`], [`scrub`], `pages`.

pub mod damage;
mod pages;
pub mod scrub;

pub use pages::Mend;
