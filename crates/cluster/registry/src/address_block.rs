//! The addresses that a host offers, in CIDR notation.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// A block has at most 2 to the power of this many addresses.
const BLOCK_BITS_MAX: u32 = 16;

/// One address, or a block such as `10.0.0.64/28`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressBlock {
    first: IpAddr,
    host_bits: u32,
}

fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl AddressBlock {
    /// Its addresses, without the first and the last of a block of more than two.
    pub fn iter(self) -> impl Iterator<Item = IpAddr> {
        let margin = u128::from(self.host_bits > 1);
        (margin..(1 << self.host_bits) - margin).map(move |offset| {
            let number = bits(self.first) + offset;
            match self.first {
                IpAddr::V4(_) => Ipv4Addr::from_bits(number as u32).into(),
                IpAddr::V6(_) => Ipv6Addr::from_bits(number).into(),
            }
        })
    }

    /// Whether the address lies in it.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        width(address) == width(self.first)
            && bits(address) >> self.host_bits == bits(self.first) >> self.host_bits
    }
}

impl FromStr for AddressBlock {
    type Err = String;

    fn from_str(text: &str) -> Result<AddressBlock, String> {
        let wrong = |why: &str| format!("`{}` {why}", input::abbreviate(text, 80));
        let syntax = || wrong("is not an IP address or a block such as 10.0.0.64/28");
        let (address, prefix) = match text.trim().split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text.trim(), None),
        };
        let first: IpAddr = input::address::unbracketed(address).parse().map_err(|_| syntax())?;
        let prefix = prefix.map_or(Ok(width(first)), str::parse).map_err(|_| syntax())?;
        let host_bits = width(first).checked_sub(prefix).ok_or_else(syntax)?;
        if first.is_unspecified() {
            Err(wrong("is not an address that clients can connect to"))
        } else if host_bits > BLOCK_BITS_MAX {
            Err(wrong("has more than 65,536 addresses; give a smaller block"))
        } else if bits(first).trailing_zeros() < host_bits {
            Err(wrong("is not the start of a block; for a single address, leave out the prefix"))
        } else {
            Ok(AddressBlock { first, host_bits })
        }
    }
}

impl fmt::Display for AddressBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host_bits {
            0 => write!(f, "{}", self.first),
            host_bits => write!(f, "{}/{}", self.first, width(self.first) - host_bits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_lists_its_addresses_and_a_wrong_one_is_explained() {
        let list = |text: &str| {
            let block: AddressBlock = text.parse().expect(text);
            block.iter().map(|address| address.to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(list(" 10.0.0.1 "), "10.0.0.1");
        assert_eq!(list("10.0.0.4/30"), "10.0.0.5 10.0.0.6");
        assert_eq!(list("[fd00::2]/127"), "fd00::2 fd00::3");
        for (text, why) in [
            ("db1", "not an IP address"),
            ("10.0.0.1/33", "not an IP address"),
            ("10.0.0.1/24", "leave out the prefix"),
            ("10.0.0.0/8", "smaller block"),
            ("0.0.0.0", "clients"),
        ] {
            assert!(text.parse::<AddressBlock>().expect_err(text).contains(why), "{text}");
        }
    }

    #[test]
    fn any_block_that_parses_prints_back_and_contains_its_addresses() {
        let parts = ["255.255.255.", "ffff::", "0", "252", "/", "30", "126", "-"];
        for seed in 0..parts.len().pow(5) {
            let pick = |at: u32| parts[seed / parts.len().pow(at) % parts.len()];
            let text: String = (0..2 + seed as u32 % 4).map(pick).collect();
            if let Ok(block) = text.parse::<AddressBlock>() {
                assert_eq!(block.to_string().parse(), Ok(block));
                assert!(block.iter().all(|address| block.contains(address)), "{text}");
            }
        }
    }
}
