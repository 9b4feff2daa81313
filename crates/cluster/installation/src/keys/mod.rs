//! Master keys of encryption at rest: turning encryption on, and rotation.
//!
//! A rotation may be interrupted anywhere: a key leaves the file only after a newer one opens everything. `hosts` does it
//! on every host of an installation, and `manual` in one key file. `regions` finds the other regions that are concerned.
//!
//! A `control` of `None` stands for a development cluster, which has no host services and is refused with advice.

mod hosts;
mod manual;
mod regions;
mod steps;

pub use hosts::{Encrypting, enable, is_kept_by_hosts, retire_on_hosts, rotate_on_hosts};
pub use manual::{Scope, add_to_file, retire_from_source};
pub use regions::RegionKeys;
