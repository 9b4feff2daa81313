//! Integration tests of the wire format.

mod limits;
mod packed;
mod round_trip;
mod strategies;
