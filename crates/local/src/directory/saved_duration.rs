//! Durations in `dev.json`: a number of seconds or milliseconds, with a fraction only where one is needed.

use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A duration that is saved in units of which `PER_SECOND` make a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedDuration<const PER_SECOND: u32>(pub Duration);

pub(crate) type Seconds = SavedDuration<1>;

pub(crate) type Milliseconds = SavedDuration<1000>;

impl<const PER_SECOND: u32> SavedDuration<PER_SECOND> {
    /// As a command line takes it.
    pub fn to_flag(self) -> String {
        input::duration::format(self.0)
    }
}

impl<const PER_SECOND: u32> Serialize for SavedDuration<PER_SECOND> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let units = self.0.saturating_mul(PER_SECOND);
        match units.subsec_nanos() {
            0 => serializer.serialize_u64(units.as_secs()),
            _ => serializer.serialize_f64(units.as_secs_f64()),
        }
    }
}

impl<'de, const PER_SECOND: u32> Deserialize<'de> for SavedDuration<PER_SECOND> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let seconds = f64::deserialize(deserializer)? / f64::from(PER_SECOND);
        let seconds = seconds.min(input::duration::LONGEST.as_secs_f64());
        Duration::try_from_secs_f64(seconds).map(SavedDuration).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_units_keep_their_released_form_and_fractions_survive() {
        let saved: (Milliseconds, Milliseconds, Seconds, Seconds) =
            serde_json::from_str("[3,0.5,300,1.5]").expect("numbers");
        let flags = [saved.0.to_flag(), saved.1.to_flag(), saved.2.to_flag(), saved.3.to_flag()];
        assert_eq!(flags, ["3ms", "500us", "5m", "1s 500ms"]);
        assert_eq!(serde_json::to_string(&saved).expect("numbers"), "[3,0.5,300,1.5]");
    }
}
