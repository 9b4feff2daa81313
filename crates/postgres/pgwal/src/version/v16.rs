//! What changed from PostgreSQL 15 to 16.

use super::{Formats, v15};

pub(super) const FORMATS: Formats = Formats {
    major: 16,
    page_magic: 0xD113,
    catalog_version: 202_307_071,
    relation_map_size: 524,
    slot_version: 3,
    slot_stores_cause: true,
    ..v15::FORMATS
};
