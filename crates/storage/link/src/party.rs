//! Who speaks, what each side checks of the other, and how far apart they are.

use std::time::Duration;

use types::{Az, ClusterId};
use wire::version::{NEGOTIATES, OLDEST_VERSION};
use wire::{Hello, PROTOCOL_VERSION, Refusal, Speaker, Welcome};

/// A zone as one byte on the wire: zero for none, a one-letter name itself, a longer name's hash above 127.
///
/// Only the simulated latency between zones uses it; placement uses the whole name. Names that differ in
/// one character, as a region's zones do, never share a byte.
#[must_use]
pub fn letter(az: Option<Az>) -> u8 {
    match az.as_ref().map_or("", Az::as_str).as_bytes() {
        [] => 0,
        [letter] => *letter,
        name => {
            name.iter().fold(0_u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(*byte)) | 128
        }
    }
}

/// The side that connects.
#[derive(Clone, Debug)]
pub struct Party {
    /// The installation it belongs to.
    pub cluster: ClusterId,
    /// Who it is.
    pub from: Speaker,
    /// Where it is.
    pub az: Option<Az>,
    /// Round trip added between zones; each side holds what it sends for half of it.
    pub az_latency: Duration,
}

/// The side that is connected to.
#[derive(Clone, Debug)]
pub struct Host {
    /// The installation it belongs to.
    pub cluster: ClusterId,
    /// Who it is and where.
    pub welcome: Welcome,
    /// Round trip added between zones.
    pub az_latency: Duration,
}

impl Party {
    /// The first frame of a connection.
    #[must_use]
    pub fn hello(&self) -> Hello {
        Hello {
            version: OLDEST_VERSION,
            cluster: self.cluster,
            from: self.from.clone(),
            az: letter(self.az),
        }
    }

    /// The encoded first frame, offering to negotiate a newer version.
    pub(crate) fn greeting(&self) -> bytes::Bytes {
        let hello = self.hello();
        wire::frame::encode_hello(&Hello { az: hello.az | NEGOTIATES, ..hello })
    }

    /// How long to hold what is sent to a peer in zone `theirs`.
    #[must_use]
    pub fn delay_to(&self, theirs: u8) -> Duration {
        delay(letter(self.az), theirs, self.az_latency)
    }
}

impl Host {
    /// Whether the connecting side may speak here.
    ///
    /// # Errors
    /// The refusal to answer with.
    pub fn admit(&self, hello: &Hello) -> Result<(), Refusal> {
        if !(OLDEST_VERSION..=PROTOCOL_VERSION).contains(&hello.version) {
            return Err(Refusal::Version { ours: PROTOCOL_VERSION, theirs: hello.version });
        }
        if hello.cluster != self.cluster {
            return Err(Refusal::Cluster { ours: self.cluster, theirs: hello.cluster });
        }
        Ok(())
    }

    /// How long to hold what is sent to a peer in zone `theirs`.
    #[must_use]
    pub fn delay_to(&self, theirs: u8) -> Duration {
        delay(self.welcome.az, theirs, self.az_latency)
    }
}

fn delay(ours: u8, theirs: u8, round_trip: Duration) -> Duration {
    if ours == theirs || ours == 0 || theirs == 0 { Duration::ZERO } else { round_trip / 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_of_one_region_are_apart_and_single_letters_travel_as_themselves() {
        let byte = |name: &str| letter(name.parse().ok());
        assert_eq!((letter(None), byte("a")), (0, b'a'));
        let round_trip = Duration::from_millis(2);
        let between = |ours, theirs| delay(byte(ours), byte(theirs), round_trip);
        assert_eq!(between("us-east-1a", "us-east-1b"), round_trip / 2);
        assert_eq!(between("us-east-1a", "us-east-1a"), Duration::ZERO);
    }
}
