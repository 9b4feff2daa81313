//! How busy each segment is, for the balancer: log taken and pages served, averaged over minutes (rule N43).

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use registry::balance::HotSegment;
use types::SegmentId;

/// The time constant of the average. A load that is over sooner is not worth moving a segment for.
const AVERAGED_OVER: Duration = Duration::from_secs(600);
/// Segments that a heartbeat names, of those above so many bytes a second.
const NAMED_MAX: usize = 16;
const NAMED_FROM: f64 = 50_000.0;
/// Below this an idle segment is forgotten.
const FORGOTTEN_BELOW: f64 = 100.0;
/// What a page that is served counts for.
pub(crate) const PAGE_BYTES: usize = 8192;

/// Bytes since the last heartbeat.
#[derive(Default)]
pub(crate) struct Heat(Mutex<HashMap<SegmentId, u64>>);

/// Bytes a second.
#[derive(Default)]
pub(crate) struct Averages(BTreeMap<SegmentId, f64>);

impl Heat {
    pub(crate) fn note(&self, segment: SegmentId, bytes: usize) {
        *env::lock(&self.0).entry(segment).or_default() += bytes as u64;
    }
}

impl Averages {
    /// Takes what was noted in `elapsed`. Returns the node's load, and its hottest segments.
    pub(crate) fn update(
        &mut self,
        heat: &Heat,
        elapsed: Duration,
        is_held: impl Fn(SegmentId) -> bool,
    ) -> (u64, Vec<HotSegment>) {
        let kept = (-elapsed.div_duration_f64(AVERAGED_OVER)).exp();
        let noted = std::mem::take(&mut *env::lock(&heat.0));
        self.0.retain(|segment, rate| {
            *rate *= kept;
            (*rate >= FORGOTTEN_BELOW || noted.contains_key(segment)) && is_held(*segment)
        });
        for (segment, bytes) in noted {
            *self.0.entry(segment).or_default() += bytes as f64 / AVERAGED_OVER.as_secs_f64();
        }
        let hot = self.0.iter().filter(|(_, rate)| **rate >= NAMED_FROM).map(|(segment, rate)| {
            HotSegment {
                volume: segment.volume,
                group: segment.group.0,
                bytes_per_second: *rate as u64,
            }
        });
        let mut hot: Vec<_> = hot.collect();
        hot.sort_by_key(|one| std::cmp::Reverse(one.bytes_per_second));
        hot.truncate(NAMED_MAX);
        (self.0.values().sum::<f64>() as u64, hot)
    }
}

#[cfg(test)]
mod tests {
    use types::{GroupId, VolumeId};

    use super::*;

    #[test]
    fn a_lasting_load_shows_in_full_and_a_short_one_hardly() {
        let [steady, burst] =
            [1, 2].map(|group| SegmentId { volume: VolumeId(1), group: GroupId(group) });
        let (heat, mut averages, second) =
            (Heat::default(), Averages::default(), Duration::from_secs(1));
        let mut found = (0, Vec::new());
        for at in 0..3600 {
            heat.note(steady, 10_000_000);
            heat.note(burst, if at >= 3590 { 10_000_000 } else { 0 });
            found = averages.update(&heat, second, |_| true);
        }
        let rates: Vec<_> =
            found.1.iter().map(|one| (one.group, one.bytes_per_second / 100_000)).collect();
        assert_eq!((found.0 / 100_000, rates), (101, vec![(1, 99), (2, 1)]));
        assert_eq!(averages.update(&heat, second, |segment| segment == burst).0 / 100_000, 1);
    }
}
