//! The Kubernetes API, for threads that block. Reads come from watched caches.

mod client;
mod kind;
mod lease;
mod pod;
mod resource;

pub use client::{Kubernetes, code};
pub use kind::{Kind, Object, ObjectExt, items, text};
pub use lease::Lease;
pub use pod::Pod;
pub use resource::{Condition, DeletionPolicy, StatusWriter, invalid, refusal, waiting};
