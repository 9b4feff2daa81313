//! How far the archivers and the senders to other regions are behind in this node's log (rule N30). Instants come in.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A follower is behind from so many bytes of the hot log on, and far behind at the default retention.
const BEHIND_BYTES: u64 = 32 << 20;
const FAR_BEHIND_BYTES: u64 = 128 << 20;
/// The backlog that a follower far behind stands for. A slow one must not stop loads.
const BACKLOG_MAX: f64 = 0.75;
/// A distance slows loads for so long, and keeps log for the second time: a follower asks other members too.
const SLOWS_FOR: Duration = Duration::from_secs(2);
const KEEPS_LOG_FOR: Duration = Duration::from_secs(60);

/// The longest recent distance above [`BEHIND_BYTES`].
#[derive(Default)]
pub(crate) struct Followers(Mutex<Option<(u64, Instant)>>);

impl Followers {
    /// A follower has asked for log that is so many bytes from the end.
    pub(crate) fn note(&self, bytes: u64, now: Instant) {
        let mut worst = env::lock(&self.0);
        if bytes > BEHIND_BYTES
            && worst.is_none_or(|(most, at)| bytes >= most || now >= at + SLOWS_FOR)
        {
            *worst = Some((bytes, now));
        }
    }

    /// On the scale of [`segstore::Store::backlog`].
    pub(crate) fn backlog(&self, now: Instant) -> f64 {
        let recent = env::lock(&self.0).filter(|(_, at)| now < *at + SLOWS_FOR);
        let excess = recent.map_or(0, |(bytes, _)| bytes - BEHIND_BYTES);
        (excess as f64 / (FAR_BEHIND_BYTES - BEHIND_BYTES) as f64).min(BACKLOG_MAX)
    }

    pub(crate) fn need_more_log(&self, now: Instant) -> bool {
        env::lock(&self.0).is_some_and(|(_, at)| now < at + KEEPS_LOG_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_follower_counts_for_as_long_as_it_asks() {
        let (followers, now) = (Followers::default(), Instant::now());
        let backlogs = [32, 80, 40, 9000].map(|mebibytes| {
            followers.note(mebibytes << 20, now);
            followers.backlog(now)
        });
        assert_eq!(backlogs, [0.0, 0.5, 0.5, BACKLOG_MAX]);
        assert_eq!(followers.backlog(now + SLOWS_FOR), 0.0);
        assert!(
            followers.need_more_log(now + SLOWS_FOR)
                && !followers.need_more_log(now + KEEPS_LOG_FOR)
        );
    }
}
