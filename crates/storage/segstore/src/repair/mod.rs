//! Finding damage and repairing it in place. A segment that is lost altogether is copied instead (`copy`).
//!
//! Reading order: [`damage`], [`scrub`], `pages`; `unbuildable` (what no peer can repair).

pub mod damage;
mod pages;
pub mod scrub;
mod unbuildable;

pub use pages::Mend;
pub use unbuildable::UnbuildablePage;
