//! Recycling retired log files, and zeroing spare ones before they are needed.

use env::ErrorKind;

use crate::error::StoreError;
use crate::log;
use crate::log::ring::Recycled;
use crate::options::Options;
use crate::store::Store;
use crate::sync::lock;

impl Store {
    /// Spare log files to keep. A new one has to be zeroed first, so all that are freed are used again, unless the log
    /// was far longer than usual or space is low.
    fn spares_max(&self) -> usize {
        let Options { log_retain_bytes, log_file_bytes, .. } = self.options;
        let usual = if self.is_low_on_space() { 0 } else { log_retain_bytes / log_file_bytes };
        usual.max(2) as usize
    }

    pub(super) fn recycle_log(&self) -> Result<bool, StoreError> {
        // Appends wait for this lock, so files are removed and zeroed outside of it.
        let (recycled, wanted) = {
            let mut log = lock(&self.log);
            let recycled = log.recycle(self.spares_max());
            let wants_spare = recycled.is_none() && !self.is_low_on_space();
            let wanted = if wants_spare { log.spare_wanted() } else { None };
            (recycled, wanted)
        };
        match recycled {
            Some(Recycled::Kept) => return Ok(true),
            Some(Recycled::Remove(name)) => {
                env::recipes::remove_all(&*self.disk, &self.log_dir(), &[name])
                    .map_err(|error| self.fatal(&error))?;
                return Ok(true);
            }
            None => {}
        }
        let Some(name) = wanted else { return Ok(false) };
        let bytes = self.options.log_file_bytes;
        // A group's six nodes want one at the same moment, so no quorum hides what it costs commits.
        let write: env::recipes::Write<'_> =
            &|file, at, zeros| self.throttle.write_durable(file, at, zeros);
        match log::ring::create(&*self.disk, &self.log_dir(), name, bytes, write) {
            Ok(file) => lock(&self.log).add_spare(file),
            // Other work may free a file.
            Err(error) if error.kind == ErrorKind::Full => return Ok(false),
            Err(error) => return Err(self.fatal(&error)),
        }
        Ok(true)
    }
}
