//! Integration tests of the wire format.

mod limits;
mod round_trip;
mod strategies;
