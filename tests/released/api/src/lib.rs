//! Uses every released public Rust item, so that this crate stops compiling when one changes. Fix such an error
//! in the crate that changed, with a re-export or a new item beside the old one; never edit these lists.
//!
//! The modules named after crates have the paths of 0.1.0. `v0_2` is generated, and also checks the signatures, fields,
//! variants and trait implementations of 0.2.0. `v0_3` and `v0_4` do the same for what those releases added.

#![allow(unused_imports, deprecated, reason = "naming the paths is the test")]

/// Public fields of a struct.
macro_rules! fields {
    ($type:ty: $($field:ident)+) => {
        const _: fn(&$type) = |value| {
            $(let _ = &value.$field;)+
        };
    };
}

/// Methods and associated constants of a type.
macro_rules! members {
    ($type:ty: $($member:ident)+) => {
        const _: fn() = || {
            $(let _ = <$type>::$member;)+
        };
    };
}

mod compute;
mod control;
mod env;
mod link;
mod node;
mod pgwal;
mod pgwire;
mod protocol;
mod quorum;
mod redo;
mod registry;
mod router;
mod seam;
mod segstore;
mod telemetry;
mod types;
mod verify;
mod wire;

#[rustfmt::skip]
#[allow(unused, let_underscore_lock, clippy::all, clippy::undocumented_unsafe_blocks, reason = "generated, and never run")]
mod v0_2;
#[rustfmt::skip]
#[allow(unused, let_underscore_lock, clippy::all, clippy::undocumented_unsafe_blocks, reason = "generated, and never run")]
mod v0_3;
#[rustfmt::skip]
#[allow(unused, let_underscore_lock, clippy::all, clippy::undocumented_unsafe_blocks, reason = "generated, and never run")]
mod v0_4;

/// A value of any type, for code that is only type-checked.
#[allow(dead_code, reason = "its callers are never run")]
fn any<T>() -> T {
    unreachable!("pins are never run")
}
