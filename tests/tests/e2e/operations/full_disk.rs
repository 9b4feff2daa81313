//! A full disk on the database host.
