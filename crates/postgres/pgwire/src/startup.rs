//! The packets with which a client begins, before there are typed messages: bytes in, values out.
//!
//! ```text
//! length u32 | code u32 | body           length counts itself
//!              80877103                  TLS wanted, no body
//!              80877104                  GSS encryption wanted, no body
//!              80877102   process, key   a cancel request
//!              3 << 16    name 0 value 0 ... 0    the start-up packet proper
//! ```
//!
//! Since PostgreSQL 17 a client may begin with a TLS handshake instead: see [`client_hello`].
//!
//! Strict, as the server is: what it would refuse never gets there. Nothing here waits or allocates.

/// Longest start-up packet, as in PostgreSQL.
pub const PACKET_BYTES_MAX: usize = 10_000;
const HEAD_BYTES: usize = 8;
/// Lengths of a cancel request. Its secret has four bytes in protocol 3.0, and up to 256 in 3.2.
const CANCEL_BYTES: std::ops::RangeInclusive<usize> = 16..=268;
const CANCEL: u32 = 80_877_102;
const TLS: u32 = 80_877_103;
const GSS: u32 = 80_877_104;
const MAJOR_VERSION: u32 = 3;
/// Types of a TLS record, with which no packet or message of PostgreSQL's begins.
pub(crate) const TLS_ALERT: u8 = 0x15;
pub(crate) const TLS_HANDSHAKE: u8 = 0x16;
const TLS_RECORD_BYTES_MAX: usize = 1 << 14;
const CLIENT_HELLO: u8 = 1;
/// The name of PostgreSQL's protocol in a TLS handshake (ALPN), which direct TLS requires.
pub const ALPN: &[u8] = b"postgresql";

/// What a server gives a session so that another connection may cancel its statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CancelKey {
    /// The session's process.
    pub process: u32,
    /// The secret; of a longer one, the first four bytes. That is enough to find the server, which checks the rest.
    pub secret: u32,
}

/// A first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet {
    /// The client wants TLS.
    Tls,
    /// The client wants GSS encryption.
    Gss,
    /// Somebody's statement is to end.
    Cancel(CancelKey),
    /// User, database, options: the session begins.
    Start,
}

/// What a client may still ask for before its session begins: either encryption once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    tls: bool,
    gss: bool,
}

/// Why a first packet is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// Shorter than any packet or longer than allowed; not PostgreSQL's protocol, probably.
    Length(u32),
    /// Options that do not end as they must, or one without a name.
    Layout(&'static str),
    /// Another protocol.
    Version {
        /// Upper half of the code.
        major: u32,
        /// Lower half.
        minor: u32,
    },
    /// An encryption request again, or with bytes behind it that nobody has encrypted.
    Order(&'static str),
}

// Written out, so that the preload library has no procedural macros to build.
impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Malformed::Length(length) => write!(f, "invalid length of startup packet: {length}"),
            Malformed::Layout(why) => write!(f, "invalid startup packet layout: {why}"),
            Malformed::Version { major, minor } => {
                write!(f, "unsupported frontend protocol {major}.{minor}: server supports 3.0")
            }
            Malformed::Order(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for Malformed {}

impl Malformed {
    /// PostgreSQL's code for it.
    #[must_use]
    pub fn sqlstate(&self) -> &'static str {
        match self {
            Malformed::Version { .. } => "0A000",
            _ => "08P01",
        }
    }
}

/// Reads the packet at the beginning of `bytes`, and its length; none while it is incomplete.
///
/// # Errors
/// When no continuation could make it a packet that is in order.
pub fn parse(bytes: &[u8], asked: &mut Asked) -> Result<Option<(Packet, usize)>, Malformed> {
    let Some(length) = number(bytes, 0) else { return Ok(None) };
    let size = length as usize;
    if !(HEAD_BYTES..=PACKET_BYTES_MAX).contains(&size) {
        return Err(Malformed::Length(length));
    }
    let Some(packet) = bytes.get(..size) else { return Ok(None) };
    let Some(code) = number(packet, 4) else { return Err(Malformed::Length(length)) };
    let alone = size == HEAD_BYTES && bytes.len() == size;
    let kind = match code {
        CANCEL => match (number(packet, 8), number(packet, 12)) {
            (Some(process), Some(secret)) if CANCEL_BYTES.contains(&size) => {
                Packet::Cancel(CancelKey { process, secret })
            }
            _ => return Err(Malformed::Length(length)),
        },
        TLS if !asked.tls && alone => {
            asked.tls = true;
            Packet::Tls
        }
        GSS if !asked.gss && alone => {
            asked.gss = true;
            Packet::Gss
        }
        TLS | GSS if !alone => {
            return Err(Malformed::Order("received unencrypted data after encryption request"));
        }
        TLS | GSS => return Err(Malformed::Order("encryption was already asked for")),
        _ if code >> 16 == MAJOR_VERSION => {
            check_options(packet.get(HEAD_BYTES..).unwrap_or_default())?;
            // Typed messages follow, none of which has the type zero with which a length begins.
            if bytes.get(size) == Some(&0) {
                return Err(Malformed::Order("received a second startup packet"));
            }
            Packet::Start
        }
        _ => return Err(Malformed::Version { major: code >> 16, minor: code & 0xffff }),
    };
    Ok(Some((kind, size)))
}

/// Whether a connection that begins with these bytes is TLS from the start (`sslnegotiation=direct`).
#[must_use]
pub fn is_direct_tls(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TLS_HANDSHAKE)
}

/// The length of the TLS record at the beginning of `bytes`; none while it is incomplete.
///
/// # Errors
/// Unless it holds a whole `ClientHello`, without which a server would not answer.
pub fn client_hello(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    let Some(&[kind, major, _, high, low, message, length @ ..]) = bytes.first_chunk::<9>() else {
        return Ok(None);
    };
    let record = usize::from(u16::from_be_bytes([high, low]));
    let hello = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    let is_hello = (kind, major, message) == (TLS_HANDSHAKE, 3, CLIENT_HELLO);
    if !is_hello || record > TLS_RECORD_BYTES_MAX || record < 4 + hello {
        return Err(Malformed::Layout("expected a TLS ClientHello in one record"));
    }
    Ok(Some(5 + record).filter(|size| *size <= bytes.len()))
}

/// Pairs of name and value, each ended by a zero, and one more zero at the very end.
fn check_options(mut rest: &[u8]) -> Result<(), Malformed> {
    loop {
        let (name, after) = split(rest).ok_or(Malformed::Layout("an option has no end"))?;
        if name.is_empty() {
            let last = after.is_empty();
            return last.then_some(()).ok_or(Malformed::Layout("expected terminator as last byte"));
        }
        rest = split(after).ok_or(Malformed::Layout("an option has no value"))?.1;
    }
}

/// Names and values in a start-up packet that [`parse`] found in order.
pub fn options(packet: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = packet.get(HEAD_BYTES..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (name, after) = split(rest).filter(|(name, _)| !name.is_empty())?;
        let (value, after) = split(after)?;
        rest = after;
        Some((name, value))
    })
}

/// A start-up packet with these options, none of which may hold a zero.
#[must_use]
pub fn start(options: &[(&str, &str)]) -> Vec<u8> {
    let pair = |(name, value): &(&str, &str)| format!("{name}\0{value}\0");
    let body = options.iter().map(pair).collect::<String>() + "\0";
    let length = u32::try_from(HEAD_BYTES + body.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &(MAJOR_VERSION << 16).to_be_bytes(), body.as_bytes()].concat()
}

/// A request for TLS.
pub const TLS_REQUEST: [u8; HEAD_BYTES] = ((8_u64 << 32) | TLS as u64).to_be_bytes();

/// The key of a whole cancel request at the beginning of `bytes`, and the request's length. The key is the body of
/// the server's `BackendKeyData`, which is longer in protocol 3.2.
#[must_use]
pub fn cancel_request(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let size = number(bytes, 0).filter(|_| number(bytes, 4) == Some(CANCEL))? as usize;
    let key = bytes.get(HEAD_BYTES..size).filter(|_| CANCEL_BYTES.contains(&size))?;
    Some((key, size))
}

/// A cancel request with such a key.
#[must_use]
pub fn cancel(key: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEAD_BYTES + key.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &CANCEL.to_be_bytes(), key].concat()
}

fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    Some((bytes.get(..end)?, bytes.get(end + 1..)?))
}

fn number(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(code: u32, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(8 + body.len()).expect("short");
        [&length.to_be_bytes()[..], &code.to_be_bytes(), body].concat()
    }

    fn read(bytes: &[u8]) -> Result<Option<(Packet, usize)>, Malformed> {
        parse(bytes, &mut Asked::default())
    }

    #[test]
    fn each_packet_is_read_once_it_is_whole_and_never_before() {
        let key = CancelKey { process: 7, secret: 0xdead_beef };
        let cancel = packet(CANCEL, &[0, 0, 0, 7, 0xde, 0xad, 0xbe, 0xef]);
        let start = packet(3 << 16, b"user\0me\0database\0\0\0");
        for (bytes, kind) in [
            (packet(TLS, b""), Packet::Tls),
            (packet(GSS, b""), Packet::Gss),
            (cancel, Packet::Cancel(key)),
            (start, Packet::Start),
            // A newer minor version is for the server to negotiate.
            (packet((3 << 16) + 2, b"user\0me\0\0"), Packet::Start),
        ] {
            for cut in 0..bytes.len() {
                assert_eq!(read(&bytes[..cut]), Ok(None), "{kind:?} cut at {cut}");
            }
            assert_eq!(read(&bytes), Ok(Some((kind, bytes.len()))));
        }
    }

    #[test]
    fn lengths_beyond_the_limits_are_refused_before_the_bytes_come() {
        for length in [0, 7, 10_001, 0x1603_0100, u32::MAX] {
            assert_eq!(read(&length.to_be_bytes()), Err(Malformed::Length(length)));
        }
        assert_eq!(read(&packet(CANCEL, &[0; 4])), Err(Malformed::Length(12)));
        assert_eq!(read(&packet(CANCEL, &[0; 261])), Err(Malformed::Length(269)));
    }

    #[test]
    fn a_long_cancel_key_is_known_by_its_beginning() {
        let body = [&[0, 0, 0, 7, 0, 0, 0, 9][..], &[1; 28]].concat();
        let (key, request) = (CancelKey { process: 7, secret: 9 }, cancel(&body));
        assert_eq!(read(&request), Ok(Some((Packet::Cancel(key), 44))));
        assert_eq!(cancel_request(&request), Some((&body[..], 44)));
        let mut messages = crate::messages::Messages::default();
        messages.follow(&crate::frames::message(b'K', &[&body]));
        assert_eq!(messages.key(), Some(key));
    }

    #[test]
    fn a_client_hello_is_read_once_it_is_whole_and_must_be_one_record() {
        let hello = [0x16, 3, 1, 0, 6, 1, 0, 0, 2, 3, 3];
        assert!(is_direct_tls(&hello) && !is_direct_tls(&TLS_REQUEST) && !is_direct_tls(&[]));
        assert!((0..hello.len()).all(|cut| client_hello(&hello[..cut]) == Ok(None)));
        assert_eq!(client_hello(&hello), Ok(Some(hello.len())));
        // Another protocol, too long a record, another message, and a message that goes on in the next record.
        for (at, byte) in [(1, 2), (3, 0x41), (5, 2), (8, 3)] {
            let mut changed = hello;
            changed[at] = byte;
            assert!(client_hello(&changed).is_err(), "{changed:?}");
        }
    }

    #[test]
    fn options_end_with_one_empty_name_which_is_the_last_byte() {
        for body in [&b""[..], b"user\0me\0", b"user\0\0", b"user\0me", b"\0user\0me\0\0", b"\0\0"]
        {
            let refused = read(&packet(3 << 16, body)).expect_err("malformed");
            assert!(matches!(refused, Malformed::Layout(_)), "{body:?}: {refused}");
            assert_eq!(refused.sqlstate(), "08P01");
        }
    }

    #[test]
    fn what_is_put_into_a_packet_is_found_in_it() {
        let given = [("user", "me"), ("application_name", ""), ("replication", "true")];
        let packet = start(&given);
        assert_eq!(read(&packet), Ok(Some((Packet::Start, packet.len()))));
        let found: Vec<_> = options(&packet).collect();
        assert_eq!(found, given.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        assert_eq!(options(&start(&[])).count(), 0);
    }

    #[test]
    fn other_protocols_second_requests_and_early_bytes_are_refused() {
        let old = read(&packet(2 << 16, b"x")).expect_err("version 2");
        assert_eq!((old, old.sqlstate()), (Malformed::Version { major: 2, minor: 0 }, "0A000"));
        let mut asked = Asked::default();
        for code in [GSS, TLS] {
            assert!(parse(&packet(code, b""), &mut asked).is_ok());
            assert!(parse(&packet(code, b""), &mut asked).is_err(), "twice");
        }
        let early = [packet(TLS, b""), b"early".to_vec()].concat();
        assert!(matches!(read(&early), Err(Malformed::Order(_))));
        let start = packet(3 << 16, b"user\0me\0\0");
        assert!(matches!(read(&[&start[..], &start].concat()), Err(Malformed::Order(_))));
        let message = [&start[..], b"Q\0\0\0\x05\0"].concat();
        assert_eq!(read(&message), Ok(Some((Packet::Start, start.len()))));
    }
}
