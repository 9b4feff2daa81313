//! Frames on a byte stream: a checked header, then a message or a handshake.
//!
//! ```text
//!  0 magic 4 | 4 version 2 | 6 kind 1 | 7 zero 1 | 8 request 8 | 16 length 4
//! 20 payload checksum 4 | 24 header checksum 4 (of bytes 0..24) | 28 payload
//! ```
//!
//! Invariants: no payload byte is waited for before the header's checksum has vouched for the
//! length, and no length above the decoder's limit is accepted. The payload checksum continues the
//! header's first 20 bytes, so that a payload cannot pass under another's header; for an `Append`
//! it is zero, since the batch carries its own. The version is the oldest that can read the frame.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};

use crate::codec::{Reader, Wire};
use crate::error::WireError;
use crate::message::{Hello, Message, PROTOCOL_VERSION, PageAnswer, Refusal, Welcome};
use crate::message_codec::{KIND_APPEND, KIND_APPEND_PACKED};
use crate::version::{ANNOUNCING_VERSION, OLDEST_VERSION, PACE_VERSION, PACKED_VERSION};

/// Bytes of a frame's header.
pub const HEADER_SIZE: usize = 28;
/// Longest payload before the handshake is done: a stranger gets no more memory than this.
pub const HANDSHAKE_BYTES_MAX: usize = 8 << 10;

/// A decoder's buffer leaves with a payload that is longer than this.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

const MAGIC: u32 = u32::from_le_bytes(*b"6fF\n");
const KIND_HELLO: u8 = 1;
const KIND_WELCOME: u8 = 2;
const KIND_REFUSAL: u8 = 3;
const KIND_VERSION: u8 = 4;
const KIND_PACE: u8 = 5;

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// First frame of the side that connected.
    Hello(Hello),
    /// The other side's consent.
    Welcome(Welcome),
    /// The other side's refusal; it closes the connection after it.
    Refusal(Refusal),
    /// A request, or the answer that repeats the request's number.
    Message {
        /// Chosen by the asker.
        request: u64,
        /// What is said.
        message: Message,
    },
}

fn header(
    version: u16,
    kind: u8,
    request: u64,
    length: usize,
    payload_crc: impl Fn(u32) -> u32,
) -> [u8; 28] {
    let length = u32::try_from(length).expect("a payload is below 4 GiB");
    let mut header = [0; HEADER_SIZE];
    header[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    header[4..6].copy_from_slice(&version.to_le_bytes());
    header[6] = kind;
    header[8..16].copy_from_slice(&request.to_le_bytes());
    header[16..20].copy_from_slice(&length.to_le_bytes());
    let payload_crc = payload_crc(crc32c::crc32c(&header[..20]));
    header[20..24].copy_from_slice(&payload_crc.to_le_bytes());
    let crc = crc32c::crc32c(&header[..24]);
    header[24..28].copy_from_slice(&crc.to_le_bytes());
    header
}

fn finish(mut out: Vec<u8>, version: u16, kind: u8, request: u64) -> Bytes {
    let payload = &out[HEADER_SIZE..];
    let header = header(version, kind, request, payload.len(), |seed| match kind {
        KIND_APPEND | KIND_APPEND_PACKED => 0,
        _ => crc32c::crc32c_append(seed, payload),
    });
    out[..HEADER_SIZE].copy_from_slice(&header);
    out.into()
}

/// A message as one frame.
#[must_use]
pub fn encode(request: u64, message: &Message) -> Bytes {
    let mut out = vec![0; HEADER_SIZE];
    if let Message::Pages(pages) = message {
        // Growing by doubling would copy a large answer a second time.
        let bytes = |page: &PageAnswer| match page {
            PageAnswer::Page { bytes, .. } => bytes.len() + 16,
            PageAnswer::Absent | PageAnswer::Failed(_) => 1,
        };
        out.reserve(pages.iter().map(bytes).sum::<usize>() + 8);
    }
    message.put_payload(&mut out);
    finish(out, message.version(), message.kind(), request)
}

/// The header to send before a batch that is encoded already; the batch itself is not copied.
#[must_use]
pub fn append_header(request: u64, batch: &Bytes) -> Bytes {
    Bytes::copy_from_slice(&header(OLDEST_VERSION, KIND_APPEND, request, batch.len(), |_| 0))
}

/// As [`append_header`], for `AppendPacked`. Only for peers from [`PACKED_VERSION`] on.
#[must_use]
pub fn append_packed_header(request: u64, batch: &Bytes) -> Bytes {
    Bytes::copy_from_slice(&header(PACKED_VERSION, KIND_APPEND_PACKED, request, batch.len(), |_| 0))
}

/// A connection's first frame.
#[must_use]
pub fn encode_hello(hello: &Hello) -> Bytes {
    let mut out = vec![0; HEADER_SIZE];
    hello.put(&mut out);
    finish(out, OLDEST_VERSION, KIND_HELLO, 0)
}

/// The consenting answer to it.
#[must_use]
pub fn encode_welcome(welcome: &Welcome) -> Bytes {
    let mut out = vec![0; HEADER_SIZE];
    welcome.put(&mut out);
    finish(out, OLDEST_VERSION, KIND_WELCOME, 0)
}

/// The refusing answer to it.
#[must_use]
pub fn encode_refusal(refusal: &Refusal) -> Bytes {
    let mut out = vec![0; HEADER_SIZE];
    refusal.put(&mut out);
    finish(out, refusal.version(), KIND_REFUSAL, 0)
}

/// Announces this build's newest version, to a peer that is known to negotiate.
#[must_use]
pub fn encode_version() -> Bytes {
    let mut out = vec![0; HEADER_SIZE];
    PROTOCOL_VERSION.put(&mut out);
    finish(out, ANNOUNCING_VERSION, KIND_VERSION, 0)
}

/// Asks a writer to take at least so long for each MiB of bulk writes. Only for peers from [`PACE_VERSION`] on.
#[must_use]
pub fn encode_pace(pace: Duration) -> Bytes {
    let mut out = vec![0; HEADER_SIZE];
    u32::try_from(pace.as_micros()).unwrap_or(u32::MAX).put(&mut out);
    finish(out, PACE_VERSION, KIND_PACE, 0)
}

/// Makes encoded frames readable by a peer at `version`: each newer frame is replaced by a version
/// refusal with the same request number, of which `replaced` is told.
pub fn limit_to(version: u16, mut frames: Bytes, mut replaced: impl FnMut(u64, Refusal)) -> Bytes {
    let mut at = 0;
    // The bytes after an `append_header` are a batch, whose magic ends the search.
    while let Some(header) = frames.get(at..).and_then(<[u8]>::first_chunk::<HEADER_SIZE>)
        && u32_at(header, 0) == MAGIC
    {
        let (needed, request) = (version_of(header), request_of(header));
        let end = frames.len().min(at + HEADER_SIZE + u32_at(header, 16) as usize);
        if needed <= version {
            at = end;
            continue;
        }
        let refusal = Refusal::Version { ours: version, theirs: needed };
        let substitute = encode(request, &Message::Refused(refusal.clone()));
        replaced(request, refusal);
        frames = [&frames[..at], &substitute, &frames[end..]].concat().into();
        at += substitute.len();
    }
    frames
}

fn u32_at(header: &[u8; HEADER_SIZE], at: usize) -> u32 {
    u32::from_le_bytes(*header[at..].first_chunk().expect("the header has a fixed size"))
}

fn version_of(header: &[u8; HEADER_SIZE]) -> u16 {
    u16::from_le_bytes([header[4], header[5]])
}

fn request_of(header: &[u8; HEADER_SIZE]) -> u64 {
    u64::from(u32_at(header, 8)) | u64::from(u32_at(header, 12)) << 32
}

struct Head {
    version: u16,
    kind: u8,
    request: u64,
    length: usize,
    payload_crc: u32,
    payload_seed: u32,
}

/// Cuts a byte stream into frames. After an error it yields that error for ever.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    limit: usize,
    failed: Option<WireError>,
    announced: Option<u16>,
    pace: Option<Duration>,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder::new()
    }
}

impl Decoder {
    /// A decoder for a fresh connection: frames up to [`HANDSHAKE_BYTES_MAX`] only.
    #[must_use]
    pub fn new() -> Decoder {
        Decoder {
            buffer: BytesMut::new(),
            limit: HANDSHAKE_BYTES_MAX,
            failed: None,
            announced: None,
            pace: None,
        }
    }

    /// The newest version that the peer speaks, once it has announced it. The announcement is not
    /// yielded as a frame.
    #[must_use]
    pub fn announced(&self) -> Option<u16> {
        self.announced
    }

    /// The latest pace that the peer has asked for since the last call. It is not yielded as a frame either.
    pub fn take_pace(&mut self) -> Option<Duration> {
        self.pace.take()
    }

    /// The peer has been welcomed: frames up to [`types::FRAME_BYTES_MAX`].
    pub fn established(&mut self) {
        self.limit = types::FRAME_BYTES_MAX;
    }

    /// Takes received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.failed.is_none() {
            self.buffer.extend_from_slice(bytes);
        }
    }

    /// How many bytes the frame in progress still needs, as far as is known: what to read at least.
    #[must_use]
    pub fn wanted(&self) -> usize {
        let whole = match self.buffer.first_chunk::<HEADER_SIZE>() {
            Some(header) => {
                let length = u32::from_le_bytes([header[16], header[17], header[18], header[19]]);
                HEADER_SIZE + (length as usize).min(self.limit)
            }
            None => HEADER_SIZE,
        };
        whole.saturating_sub(self.buffer.len())
    }

    /// The next whole frame, or `None` until more bytes have come.
    ///
    /// # Errors
    /// When the stream breaks the format; the connection is of no more use.
    #[expect(clippy::should_implement_trait, reason = "a fallible pull, not an iterator")]
    pub fn next(&mut self) -> Result<Option<Frame>, WireError> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None => self.cut().inspect_err(|error| {
                self.failed = Some(error.clone());
                self.buffer = BytesMut::new();
            }),
        }
    }

    fn cut(&mut self) -> Result<Option<Frame>, WireError> {
        while let Some((head, payload)) = self.take_checked()? {
            match head.kind {
                KIND_VERSION => self.take_announcement(&head, payload)?,
                KIND_PACE => self.pace = Some(read_pace(&head, payload)?),
                _ => return read_frame(&head, payload).map(Some),
            }
        }
        Ok(None)
    }

    fn take_checked(&mut self) -> Result<Option<(Head, Bytes)>, WireError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_SIZE>() else { return Ok(None) };
        let head = read_head(header, self.limit)?;
        if self.buffer.len() < HEADER_SIZE + head.length {
            return Ok(None);
        }
        self.buffer.advance(HEADER_SIZE);
        let payload = self.take_payload(&head);
        let computed = match head.kind {
            KIND_APPEND | KIND_APPEND_PACKED => 0,
            _ => crc32c::crc32c_append(head.payload_seed, &payload),
        };
        if head.payload_crc != computed {
            let found = head.payload_crc;
            return Err(WireError::Checksum { what: "frame payload", found, computed });
        }
        Ok(Some((head, payload)))
    }

    /// A node keeps a batch until it is flushed, and counts only its length. As a slice of the buffer it would keep
    /// the frames around it in memory too, so it is copied.
    fn take_payload(&mut self, head: &Head) -> Bytes {
        if head.length > BUFFER_BYTES_KEPT {
            let rest = BytesMut::from(&self.buffer[head.length..]);
            return std::mem::replace(&mut self.buffer, rest).split_to(head.length).freeze();
        }
        if matches!(head.kind, KIND_APPEND | KIND_APPEND_PACKED) {
            let payload = Bytes::copy_from_slice(&self.buffer[..head.length]);
            self.buffer.advance(head.length);
            return payload;
        }
        self.buffer.split_to(head.length).freeze()
    }

    fn take_announcement(&mut self, head: &Head, payload: Bytes) -> Result<(), WireError> {
        let newest: u16 = whole(payload)?;
        let well_formed = head.version == ANNOUNCING_VERSION && head.request == 0;
        if !well_formed || newest < ANNOUNCING_VERSION || self.announced.is_some() {
            return Err(WireError::Invalid {
                what: "a malformed or repeated version announcement",
            });
        }
        self.announced = Some(newest);
        Ok(())
    }
}

fn read_head(header: &[u8; HEADER_SIZE], limit: usize) -> Result<Head, WireError> {
    let u32_at = |at| u32_at(header, at);
    if u32_at(0) != MAGIC {
        return Err(WireError::Magic { what: "frame", found: u32_at(0) });
    }
    // Before the checksum: another version may have another header beyond this field.
    let version = version_of(header);
    if !(OLDEST_VERSION..=PROTOCOL_VERSION).contains(&version) {
        return Err(WireError::Version { ours: PROTOCOL_VERSION, theirs: version });
    }
    let (found, computed) = (u32_at(24), crc32c::crc32c(&header[..24]));
    if found != computed {
        return Err(WireError::Checksum { what: "frame header", found, computed });
    }
    let length = u32_at(16) as usize;
    if length > limit {
        let (found, limit) = (length as u64, limit as u64);
        return Err(WireError::Limit { what: "frame length", found, limit });
    }
    if header[7] != 0 {
        return Err(WireError::Unknown { what: "frame flags", value: header[7].into() });
    }
    let request = request_of(header);
    let payload_seed = crc32c::crc32c(&header[..20]);
    Ok(Head { version, kind: header[6], request, length, payload_crc: u32_at(20), payload_seed })
}

fn read_frame(head: &Head, payload: Bytes) -> Result<Frame, WireError> {
    let frame = read_payload(head.kind, head.request, payload)?;
    let needed = match &frame {
        Frame::Hello(_) | Frame::Welcome(_) => OLDEST_VERSION,
        Frame::Refusal(refusal) => refusal.version(),
        Frame::Message { message, .. } => message.version(),
    };
    if head.version != needed {
        return Err(WireError::Invalid { what: "a frame whose version is not its content's" });
    }
    Ok(frame)
}

fn read_pace(head: &Head, payload: Bytes) -> Result<Duration, WireError> {
    if head.version != PACE_VERSION || head.request != 0 {
        return Err(WireError::Invalid { what: "a malformed pace" });
    }
    Ok(Duration::from_micros(whole::<u32>(payload)?.into()))
}

fn whole<T: Wire>(payload: Bytes) -> Result<T, WireError> {
    let mut from = Reader::new(payload);
    let value = T::get(&mut from)?;
    from.finish("handshake")?;
    Ok(value)
}

fn read_payload(kind: u8, request: u64, payload: Bytes) -> Result<Frame, WireError> {
    if matches!(kind, KIND_HELLO | KIND_WELCOME | KIND_REFUSAL) && request != 0 {
        return Err(WireError::Invalid { what: "a handshake with a request number" });
    }
    match kind {
        KIND_HELLO => whole(payload).map(Frame::Hello),
        KIND_WELCOME => whole(payload).map(Frame::Welcome),
        KIND_REFUSAL => whole(payload).map(Frame::Refusal),
        _ => Message::get_payload(kind, payload).map(|message| Frame::Message { request, message }),
    }
}
