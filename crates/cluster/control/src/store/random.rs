//! Random identifiers.

use std::fs;
use std::io::Read as _;

use anyhow::Context as _;

/// 128 bits from the operating system.
pub(crate) fn random_id() -> anyhow::Result<u128> {
    let mut bytes = [0; 16];
    fs::File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("cannot read random bytes from /dev/urandom")?;
    Ok(u128::from_be_bytes(bytes))
}
