//! What changed from PostgreSQL 17 to 18.

use super::{Formats, v17};

pub(super) const FORMATS: Formats = Formats {
    major: 18,
    page_magic: 0xD118,
    catalog_version: 202_506_291,
    control_version: 1800,
    control_char_signedness_at: Some(256),
    control_nonce_at: 257,
    control_crc_at: 292,
    dropped_statistics_size: 16,
    ..v17::FORMATS
};
