//! Tests of the parsers.

mod address;
mod duration;
mod properties;
mod size;
mod text;
