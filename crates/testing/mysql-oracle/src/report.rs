//! The file to which every server appends what it has found, one line each:
//!
//! ```text
//! wrong TEXT                                   a page differs, or redo cannot be applied
//! off TEXT                                     the server uses something that Sixfold refuses, and is not checked further
//! total COMPARED IMAGES NEEDLESS FREE TYPES    counts of page writes, and a bit for each record type that occurred
//! ```

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

/// Counts are reported after so many writes, too, because a server may be killed.
const WRITES_PER_LINE: u64 = 10_000;

#[derive(Default)]
pub struct Report {
    pub path: PathBuf,
    /// Writes that equalled the page built from redo.
    pub compared: u64,
    /// Writes that were stored as images, and those of them that equalled the page built from redo anyway.
    pub images: u64,
    pub needless_images: u64,
    /// Writes of free pages that differed.
    pub free: u64,
    pub types: u128,
}

impl Report {
    pub fn add(&self, line: &str) {
        // MySQL's test runner fails the test during which such a line appears.
        if line.starts_with("wrong") {
            eprintln!("[ERROR] oracle: {line}");
        }
        let file = File::options().create(true).append(true).open(&self.path);
        let written = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        written.expect("the report can be written");
    }

    pub fn save_now_and_then(&mut self) {
        if self.compared + self.images >= WRITES_PER_LINE {
            self.finish();
        }
    }

    pub fn finish(&mut self) {
        let Report { compared, images, needless_images, free, types, .. } = *self;
        if compared + images > 0 {
            self.add(&format!("total {compared} {images} {needless_images} {free} {types}"));
        }
        *self = Report { path: std::mem::take(&mut self.path), ..Report::default() };
    }
}
