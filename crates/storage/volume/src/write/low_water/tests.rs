//! The mark against a model of its readers, with a real [`VolumeState`] between them.

use types::{Epoch, VolumeId};

use super::*;
use crate::state::{Positions, VolumeState};

const TICK: Duration = Duration::from_millis(100);

/// A writer that makes one byte durable with each tick.
struct Writer<'a> {
    state: &'a VolumeState,
    low_water: LowWater,
    now: Instant,
}

impl Writer<'_> {
    /// One whose epoch is older than [`UNCONFIRMED_AGE`].
    fn running(state: &VolumeState) -> Writer<'_> {
        let now = Instant::now();
        let mut writer = Writer { state, low_water: LowWater::new(Lsn::ZERO, now), now };
        assert_eq!(writer.lag_after(79, true), 79, "a new epoch's mark stands still");
        writer.lag_after(1, true);
        writer
    }

    fn tick(&mut self) -> Lsn {
        self.now += TICK;
        self.state.positions_mut().vdl.end.0 += 1;
        self.low_water.step(self.now, self.state.vdl().end, self.state.holders())
    }

    fn lag_after(&mut self, ticks: u32, is_answered: bool) -> u64 {
        for _ in 0..ticks {
            if is_answered {
                self.state.confirm_hold(self.state.vdl().end);
            }
            self.tick();
        }
        self.state.vdl().end.bytes_since(self.low_water.mark())
    }
}

fn state() -> VolumeState {
    VolumeState::new(VolumeId(1), Epoch(1), Positions::default())
}

#[test]
fn the_mark_follows_by_half_a_second_and_by_eight_without_the_control_plane() {
    let state = state();
    let mut writer = Writer::running(&state);
    assert_eq!(writer.lag_after(20, true), 5);
    assert_eq!(writer.lag_after(200, false), 80);
    assert_eq!(writer.lag_after(1, true), 5);
}

#[test]
fn a_read_holds_the_mark_until_it_ends_or_for_five_minutes() {
    let state = state();
    let mut writer = Writer::running(&state);
    let (first, second) = (state.hold_reads(), state.hold_reads());
    drop(first);
    assert_eq!(writer.lag_after(100, true), 100);
    drop(second);
    assert_eq!(writer.lag_after(1, true), 5);
    let _stuck = state.hold_reads();
    assert_eq!(writer.lag_after(4_000, true), 3_000);
}

/// Heartbeats take up to six seconds, and the whole machine stalls for up to a minute.
#[test]
fn the_mark_passes_no_read_and_no_replica_whatever_is_late() {
    for seed in 1..=200_u64 {
        let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut below = |limit: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) % limit
        };
        let state = state();
        let mut writer = Writer::running(&state);
        let (mut reads, mut replicas) = (Vec::new(), Vec::<Lsn>::new());
        // Its durable point, the control plane's answer, and the ticks until that arrives.
        let mut heartbeat: Option<(Lsn, Option<Lsn>, u64)> = None;
        for _ in 0..1_000 {
            let durable = state.vdl().end;
            match below(60) {
                0 => reads.push((state.hold_reads(), durable)),
                1 => replicas.push(durable),
                2 | 3 if !reads.is_empty() => {
                    drop(reads.remove(below(reads.len() as u64) as usize))
                }
                4 | 5 if !replicas.is_empty() => drop(replicas.remove(0)),
                6 => writer.now += Duration::from_secs(below(60)),
                _ => {}
            }
            heartbeat = match heartbeat {
                None => Some((durable, replicas.first().copied(), below(6) * below(6))),
                Some((asked_at, hold, 0)) => {
                    state.set_hold(hold);
                    state.confirm_hold(asked_at);
                    None
                }
                Some((asked_at, hold, left)) => Some((asked_at, hold, left - 1)),
            };
            let mark = writer.tick();
            assert!(reads.iter().all(|(_, point)| mark <= *point), "seed {seed}: a read");
            assert!(replicas.iter().all(|point| mark <= *point), "seed {seed}: a replica");
        }
        drop(reads);
        state.set_hold(None);
        assert_eq!(writer.lag_after(10, true), 5, "seed {seed}: nothing is left to hold it");
    }
}
