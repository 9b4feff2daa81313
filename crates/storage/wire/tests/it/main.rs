//! Integration tests of the wire format.

mod extension;
mod limits;
mod packed;
mod round_trip;
mod strategies;
