//! Seeded property tests of all parsers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use input::{address, duration, size};

/// Text made of the pieces that the parsers look for.
fn nearly_valid() -> impl Strategy<Value = String> {
    let pieces = "0|1|5|999999999|18446744073709551615|.|,| |_|+|-|e|k|M|Gi|B|ms|s|m|h|y|é|:|::|[|]|/|*|http://";
    let piece = prop::sample::select(pieces.split('|').collect::<Vec<_>>());
    prop::collection::vec(piece, 0..8).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 5000,
        rng_seed: RngSeed::Fixed(6),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_size_is_its_number_times_its_unit(
        quarters in 0_u64..1 << 24,
        power in 1_usize..=4,
        space in " ?",
        suffix in "(|B|b|i|iB)",
    ) {
        let number = format!("{}.{:02}", quarters / 4, quarters % 4 * 25);
        let text = format!("{number}{space}{}{suffix}", ["k", "M", "g", "T"][power - 1]);
        prop_assert_eq!(size::parse(&text), Ok(quarters << (10 * power - 2)));
    }

    #[test]
    fn a_duration_is_the_sum_of_its_parts(parts in [0_u64..1000, 0..1000, 0..1000, 0..1000], space in " ?") {
        let [h, m, s, ms] = parts;
        let text = format!("{h}h{space}{m}m{space}{s}{space}s{space}{ms}ms");
        let sum = Duration::from_millis(((h * 60 + m) * 60 + s) * 1000 + ms);
        prop_assert_eq!(duration::milliseconds(&text), Ok(sum));
    }

    #[test]
    fn a_bare_number_is_bytes_seconds_or_milliseconds(bits: u64, shift in 0..64_u32) {
        let number: u64 = bits >> shift;
        let text = number.to_string();
        prop_assert_eq!(size::parse(&text), Ok(number));
        prop_assert_eq!(duration::seconds(&text), Ok(Duration::from_secs(number).min(duration::LONGEST)));
        prop_assert_eq!(duration::milliseconds(&text), Ok(Duration::from_millis(number).min(duration::LONGEST)));
    }

    #[test]
    fn an_address_agrees_with_the_standard_library(ip: IpAddr, port: u16) {
        let expected = SocketAddr::new(ip, port).to_string();
        prop_assert_eq!(&address::join(&ip.to_string(), port), &expected);
        prop_assert_eq!(address::parse(&format!("http://{expected}/")), Ok(expected));
    }

    #[test]
    fn whatever_is_accepted_survives_printing(text in prop_oneof![nearly_valid(), ".{0,40}"]) {
        if let Ok(bytes) = size::parse(&text) {
            prop_assert_eq!(size::parse(&bytes.to_string()), Ok(bytes));
        }
        if let Ok(value) = duration::seconds(&text) {
            prop_assert_eq!(duration::milliseconds(&duration::format(value)), Ok(value));
        }
        for parse in [address::parse, address::parse_servers] {
            if let Ok(value) = parse(&text) {
                prop_assert_eq!(parse(&value), Ok(value));
            }
        }
    }
}
