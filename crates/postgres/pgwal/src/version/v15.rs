//! PostgreSQL 15, the baseline: [`crate::layout`] describes it in full.

use super::Formats;

pub(super) const FORMATS: Formats = Formats {
    major: 15,
    page_magic: crate::layout::PAGE_MAGIC,
    catalog_version: 202_209_061,
    control_version: 1300,
    control_char_signedness_at: None,
    control_nonce_at: 256,
    control_crc_at: 288,
    checkpoint_wal_level_at: None,
    relation_map_size: 512,
    slru_page_number_size: 4,
    dropped_statistics_size: 12,
    two_phase_names_have_epoch: false,
    slot_version: 2,
    slot_stores_cause: false,
    changed_kinds: &[],
};
