//! Packets: a 24-bit length, a sequence number and a payload. Pure.

/// Bytes before the payload.
pub const HEADER_BYTES: usize = 4;
/// A payload of this length continues in the next packet.
pub const PAYLOAD_BYTES_MAX: usize = 0xff_ffff;
/// The first byte of an error.
const ERROR: u8 = 0xff;

/// An error as a server reports it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error {code}: {message}")]
pub struct ServerError {
    /// Its number, such as 1045.
    pub code: u16,
    /// Its text.
    pub message: String,
}

impl ServerError {
    /// The packet that takes the place of a server's greeting. It has no SQLSTATE, which clients expect only later.
    #[must_use]
    pub fn instead_of_greeting(&self) -> Vec<u8> {
        encode(0, &[&[ERROR][..], &self.code.to_le_bytes(), self.message.as_bytes()].concat())
    }

    /// The error in a payload, if it is one.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Option<ServerError> {
        let (code, text) = payload.strip_prefix(&[ERROR])?.split_first_chunk()?;
        let text = text.strip_prefix(b"#").and_then(|state| state.get(5..)).unwrap_or(text);
        let message = String::from_utf8_lossy(text).into_owned();
        Some(ServerError { code: u16::from_le_bytes(*code), message })
    }
}

/// The packets for a payload.
#[must_use]
pub fn encode(mut sequence: u8, mut payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(payload.len() + HEADER_BYTES);
    loop {
        let (piece, rest) = payload.split_at(payload.len().min(PAYLOAD_BYTES_MAX));
        out.extend_from_slice(&(piece.len() as u32).to_le_bytes()[..3]);
        out.push(sequence);
        out.extend_from_slice(piece);
        if piece.len() < PAYLOAD_BYTES_MAX {
            return out;
        }
        (sequence, payload) = (sequence.wrapping_add(1), rest);
    }
}

/// The length of the payload that follows this header.
#[must_use]
pub fn length([low, middle, high, _]: [u8; HEADER_BYTES]) -> usize {
    u32::from_le_bytes([low, middle, high, 0]) as usize
}

/// The payload of the first packet, once it is complete.
#[must_use]
pub fn first(bytes: &[u8]) -> Option<&[u8]> {
    let (header, rest) = bytes.split_first_chunk()?;
    rest.get(..length(*header))
}

/// Takes a length-encoded number from the front.
pub fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (first, rest) = bytes.split_first()?;
    let (digits, rest) = match first {
        0..=0xfa => (std::slice::from_ref(first), rest),
        0xfc => rest.split_at_checked(2)?,
        0xfd => rest.split_at_checked(3)?,
        0xfe => rest.split_at_checked(8)?,
        _ => return None,
    };
    *bytes = rest;
    Some(digits.iter().rev().fold(0, |value, digit| value << 8 | u64::from(*digit)))
}

/// The values of a row in the text protocol; `None` inside is NULL.
#[must_use]
pub fn row(payload: &[u8]) -> Option<Vec<Option<String>>> {
    values(payload, |value| String::from_utf8_lossy(value).into_owned())
}

pub(crate) fn values<T>(mut payload: &[u8], convert: fn(&[u8]) -> T) -> Option<Vec<Option<T>>> {
    let mut values = Vec::new();
    while !payload.is_empty() {
        if let Some(rest) = payload.strip_prefix(&[0xfb]) {
            values.push(None);
            payload = rest;
            continue;
        }
        let length = usize::try_from(take_number(&mut payload)?).ok()?;
        let (value, rest) = payload.split_at_checked(length)?;
        values.push(Some(convert(value)));
        payload = rest;
    }
    Some(values)
}

/// The 20 random bytes in a server's greeting.
#[must_use]
pub fn challenge(greeting: &[u8]) -> Option<Vec<u8>> {
    let version = greeting.strip_prefix(&[10])?;
    let fixed = version.get(version.iter().position(|byte| *byte == 0)? + 1..)?;
    Some([fixed.get(4..12)?, fixed.get(31..43)?].concat())
}

/// The user in a client's first packet, unless the client goes on with TLS, compression or a protocol before 4.1.
#[must_use]
pub fn plain_login(payload: &[u8]) -> Option<&[u8]> {
    const COMPRESS: u32 = 0x20;
    const PROTOCOL_41: u32 = 0x200;
    const TLS: u32 = 0x800;
    let capabilities = u32::from_le_bytes(*payload.first_chunk()?);
    let name = payload.get(32..)?;
    let name = &name[..name.iter().position(|byte| *byte == 0)?];
    (capabilities & (COMPRESS | PROTOCOL_41 | TLS) == PROTOCOL_41).then_some(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn an_error_is_read_back_with_or_without_its_sqlstate() {
        let error = ServerError { code: 1040, message: "Too many connections".to_owned() };
        let packet = error.instead_of_greeting();
        assert_eq!(first(&packet).and_then(ServerError::parse), Some(error.clone()));
        assert_eq!(first(&packet[..packet.len() - 1]), None);
        assert_eq!(ServerError::parse(b"\xff\x10\x04#08004Too many connections"), Some(error));
    }

    #[test]
    fn a_payload_of_the_largest_length_ends_with_an_empty_packet() {
        let packets = encode(7, &vec![1; PAYLOAD_BYTES_MAX]);
        assert_eq!(packets[HEADER_BYTES + PAYLOAD_BYTES_MAX..], [0, 0, 0, 8]);
    }

    #[test]
    fn a_login_names_its_user_unless_the_rest_could_not_be_read() {
        let login = |flags: u32| [&flags.to_le_bytes()[..], &[0; 28], b"ann\0\0"].concat();
        assert_eq!(plain_login(&login(0x8201)), Some(&b"ann"[..]));
        for flags in [0x1, 0x220, 0xa00] {
            assert_eq!(plain_login(&login(flags)), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(28), ..ProptestConfig::default() })]

        #[test]
        fn no_bytes_cause_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _parsed = (first(&bytes), row(&bytes), challenge(&bytes), ServerError::parse(&bytes));
            let _user = plain_login(&bytes);
        }
    }
}
