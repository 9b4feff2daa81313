//! Integration tests of the router. `idle.rs` measures the memory of its process, so it is a binary of its own.

mod fake;
mod handoff;
mod sessions;
