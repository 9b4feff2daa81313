//! Integration tests of WAL decoding, against fixtures and a real server.

mod decoder;
mod effects;
mod fixture;
mod oracle;
mod properties;
mod real_wal;
mod record_types;
mod server;
mod slot;
