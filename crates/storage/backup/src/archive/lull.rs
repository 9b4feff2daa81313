//! An extra image when writes pause. A lazy restore replays the log since its image before the first query, so
//! this keeps restores quick after a bulk load or a busy hour. Pure.

use std::time::Duration;

use types::Lsn;

use crate::format::index::Index;
use crate::time::Time;

/// Writes have paused when this much time has passed with little log.
const LULL: Duration = Duration::from_secs(10);
/// That is one in so many of the log after which an image is due in any case: 4 MiB.
const LITTLE_LOG: u64 = 64;
/// Log that is not worth an image, likewise: 32 MiB.
const SHORT_LOG: u64 = 8;
/// No extra image is taken while the older ones take more than so many times the log written since the first.
const IMAGE_BYTES_PER_LOG_BYTE: u64 = 4;

/// When the archived log last moved by more than a little, and where to.
#[derive(Debug, Default)]
pub(super) struct Lull(Option<(Time, Lsn)>);

impl Lull {
    /// Whether an image is worth taking now. One is due in any case after `log_bytes_min` of log, or more.
    pub fn wants_image(&mut self, index: &Index, log_bytes_min: u64, now: Time) -> bool {
        let Some(last) = index.images.last() else { return false };
        let (since, at) = self.0.get_or_insert((now, last.end));
        if last.end.0.saturating_sub(at.0) > log_bytes_min / LITTLE_LOG {
            (*since, *at) = (now, last.end);
        }
        let older = || index.images.iter().rev().skip(1);
        let log_bytes = older().last().map_or(0, |first| last.end.0.saturating_sub(first.start.0));
        let page_bytes: u64 = older().map(|image| image.page_bytes).sum();
        now.since(*since) >= LULL
            && last.log_bytes >= log_bytes_min / SHORT_LOG
            && page_bytes <= log_bytes.saturating_mul(IMAGE_BYTES_PER_LOG_BYTE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::index::Image;

    /// The first second at which an image is wanted, if `megabytes` are written in each of the first five.
    fn first_wanted(page_megabytes: u64, megabytes: u64) -> Option<u64> {
        let mut lull = Lull::default();
        (0..60).find(|second| {
            let log_bytes = (megabytes << 20) * second.min(&5);
            let (page_bytes, end) = (page_megabytes << 20, Lsn(log_bytes));
            let older = Image { page_bytes, ..Image::default() };
            let images = vec![older.clone(), Image { log_bytes, end, ..older }];
            let now = Time(0).plus(Duration::from_secs(*second));
            lull.wants_image(&Index { images, ..Index::default() }, 256 << 20, now)
        })
    }

    #[test]
    fn an_image_follows_a_burst_unless_the_log_is_short_or_earlier_images_much_larger() {
        assert_eq!(first_wanted(100, 20), Some(15));
        assert_eq!(first_wanted(10, 5), None);
        assert_eq!(first_wanted(3000, 20), None);
    }
}
