//! Names every public Rust path of the last release, so that this crate stops compiling when one is
//! moved or removed. Fix such an error with a re-export, never by editing these lists.
//!
//! Items, enum variants, struct fields and non-generic methods are named; signatures are not checked.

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
