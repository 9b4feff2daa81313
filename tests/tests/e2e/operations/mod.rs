//! Operations do what they say or change nothing: upgrades, settings, copies, regions, large records and full disks.

mod full_disk;
mod inactive_copies;
mod large_records;
mod planned;
mod random;
mod regions;
mod settings;
