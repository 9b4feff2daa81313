//! Integration tests of the preload library, under stock PostgreSQL.

mod common;
mod imports;
mod pacing;
mod postgres;
