//! The messages between a follower and its source. Pure; `README.md` describes the bytes.

use backup::Time;
use backup::format::FormatError;
use backup::format::chunk::Chunk;
use backup::format::log::LogObject;
use bytes::{Buf as _, BufMut as _, Bytes};
use types::{GroupId, Lsn, PageKey, Span, Timeline};

/// The version of this format. A source refuses a follower of another.
pub const VERSION: u8 = 1;

/// Where the copying of pages goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The number of groups to copy.
    pub groups: u32,
    /// The next chunk's group.
    pub group: GroupId,
    /// Its first key.
    pub from: PageKey,
}

/// A follower's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The global database's id.
    pub global: String,
    /// The id of the follower's term.
    pub term: String,
    /// Its region.
    pub region: String,
    /// The record after which it wants the log; `None` to be seeded from the beginning.
    pub after: Option<Span>,
    /// The pages that it wants first.
    pub copy: Option<Cursor>,
    /// Its monotonic clock, in microseconds.
    pub clock: i64,
}

/// The beginning of a seeding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The log follows this record, and every chunk is read at or after it.
    pub start: Span,
    /// The engine's watermark there.
    pub watermark: u64,
    /// That record's timeline.
    pub timeline: Timeline,
    /// The number of groups to copy.
    pub groups: u32,
}

/// What a source says between records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The volume's durable point.
    pub durable: Lsn,
    /// The number of its groups.
    pub groups: u32,
    /// The follower's last clock reading.
    pub echo: i64,
    /// Microseconds since that arrived.
    pub held: i64,
    /// The log sent so far has every commit acknowledged before this moment, which was so many microseconds ago.
    pub stamp: Option<(Time, i64)>,
    /// Why the source cannot read the volume; empty if it can.
    pub problem: String,
}

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// From the follower, first.
    Hello(Hello),
    /// From the follower: its durable point and its clock.
    Confirm(Lsn, i64),
    /// The source does not serve this follower, for the reason given.
    Refused(String),
    /// The source no longer has the log that was asked for.
    Forgotten,
    /// Pages follow, then the log.
    Seed(Seed),
    /// The next pages.
    Chunk(Chunk),
    /// Consecutive records of one timeline, and the number of the volume's groups.
    Log(Timeline, u32, LogObject),
    /// See [`Status`].
    Status(Status),
}

const HELLO: u8 = 1;
const CONFIRM: u8 = 2;
const REFUSED: u8 = 3;
const FORGOTTEN: u8 = 4;
const SEED: u8 = 5;
const CHUNK: u8 = 6;
const LOG: u8 = 7;
const STATUS: u8 = 8;

impl Cursor {
    /// At the first chunk.
    #[must_use]
    pub fn first(groups: u32) -> Cursor {
        Cursor { groups, group: GroupId(0), from: PageKey::MIN }
    }

    /// After a chunk that ends at `to`; `None` if that was the last.
    #[must_use]
    pub fn after(self, to: PageKey) -> Option<Cursor> {
        match (to, self.group.0.saturating_add(1)) {
            (PageKey::MAX, next) if next >= self.groups => None,
            (PageKey::MAX, next) => {
                Some(Cursor { group: GroupId(next), from: PageKey::MIN, ..self })
            }
            (from, _) => Some(Cursor { from, ..self }),
        }
    }
}

impl Status {
    /// For a follower whose clock read `arrived` when this came: at most how many microseconds earlier the stamp was
    /// taken, and the round trip that is part of that (rule X4).
    ///
    /// The source took its stamp `held - age` after it got the reading `echo`, which was sent earlier still. So the
    /// stamp was no earlier than `echo + held - age` on the follower's clock, whatever the source's shows.
    #[must_use]
    pub fn stamp_age(&self, arrived: i64) -> Option<(u64, u64)> {
        let micros = |count: i64| count.max(0).unsigned_abs();
        let round_trip = micros(arrived.saturating_sub(self.echo).saturating_sub(self.held));
        self.stamp.map(|(_, age)| (round_trip + micros(age), round_trip))
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    let text = &text[..text.floor_char_boundary(usize::from(u16::MAX))];
    out.put_u16_le(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn put_span(out: &mut Vec<u8>, span: Span) {
    out.put_u64_le(span.start.0);
    out.put_u64_le(span.end.0);
}

impl Message {
    /// Its kind and fields.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Message::Hello(Hello { global, term, region, after, copy, clock }) => {
                out.put_slice(&[HELLO, VERSION]);
                [global, term, region].into_iter().for_each(|text| put_text(&mut out, text));
                out.put_i64_le(*clock);
                out.put_u8(u8::from(after.is_some()));
                after.iter().for_each(|after| put_span(&mut out, *after));
                out.put_u8(u8::from(copy.is_some()));
                if let Some(copy) = copy {
                    out.put_u32_le(copy.groups);
                    out.put_u32_le(copy.group.0);
                    out.put_slice(&copy.from.0);
                }
            }
            Message::Confirm(position, clock) => {
                out.put_u8(CONFIRM);
                out.put_u64_le(position.0);
                out.put_i64_le(*clock);
            }
            Message::Refused(why) => {
                out.put_u8(REFUSED);
                put_text(&mut out, why);
            }
            Message::Forgotten => out.put_u8(FORGOTTEN),
            Message::Seed(Seed { start, watermark, timeline, groups }) => {
                out.put_u8(SEED);
                put_span(&mut out, *start);
                out.put_u64_le(*watermark);
                out.put_u32_le(timeline.0);
                out.put_u32_le(*groups);
            }
            Message::Chunk(chunk) => {
                out.put_u8(CHUNK);
                out.append(&mut chunk.encode());
            }
            Message::Log(timeline, groups, log) => {
                out.put_u8(LOG);
                out.put_u32_le(timeline.0);
                out.put_u32_le(*groups);
                out.append(&mut log.encode());
            }
            Message::Status(Status { durable, groups, echo, held, stamp, problem }) => {
                out.put_u8(STATUS);
                out.put_u64_le(durable.0);
                out.put_u32_le(*groups);
                out.put_i64_le(*echo);
                out.put_i64_le(*held);
                out.put_u8(u8::from(stamp.is_some()));
                if let Some((time, age)) = stamp {
                    out.put_i64_le(time.0);
                    out.put_i64_le(*age);
                }
                put_text(&mut out, problem);
            }
        }
        out
    }

    /// Reads a message.
    ///
    /// # Errors
    /// When it is malformed, or of another version.
    pub fn decode(bytes: Bytes) -> Result<Message, FormatError> {
        let mut fields = Fields(bytes);
        let message = match fields.array()? {
            [HELLO] => Message::Hello(fields.hello()?),
            [CONFIRM] => Message::Confirm(Lsn(fields.u64()?), fields.i64()?),
            [REFUSED] => Message::Refused(fields.text()?),
            [FORGOTTEN] => Message::Forgotten,
            [SEED] => Message::Seed(Seed {
                start: fields.span()?,
                watermark: fields.u64()?,
                timeline: Timeline(fields.u32()?),
                groups: fields.u32()?,
            }),
            [CHUNK] => return Chunk::decode(fields.0).map(Message::Chunk),
            [LOG] => {
                let (timeline, groups) = (Timeline(fields.u32()?), fields.u32()?);
                return Ok(Message::Log(timeline, groups, LogObject::decode(fields.0)?));
            }
            [STATUS] => Message::Status(Status {
                durable: Lsn(fields.u64()?),
                groups: fields.u32()?,
                echo: fields.i64()?,
                held: fields.i64()?,
                stamp: fields.optional(|fields| Ok((Time(fields.i64()?), fields.i64()?)))?,
                problem: fields.text()?,
            }),
            _ => return Err(FormatError::Malformed("a message is of an unknown kind")),
        };
        fields.0.is_empty().then_some(message).ok_or(FormatError::Malformed("it is too long"))
    }
}

/// What is left of a message.
struct Fields(Bytes);

const TOO_SHORT: FormatError = FormatError::Malformed("it ends too early");

impl Fields {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let array = *self.0.first_chunk().ok_or(TOO_SHORT)?;
        self.0.advance(N);
        Ok(array)
    }

    fn u32(&mut self) -> Result<u32, FormatError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, FormatError> {
        self.array().map(u64::from_le_bytes)
    }

    fn i64(&mut self) -> Result<i64, FormatError> {
        self.array().map(i64::from_le_bytes)
    }

    fn span(&mut self) -> Result<Span, FormatError> {
        let span = Span { start: Lsn(self.u64()?), end: Lsn(self.u64()?) };
        (span.start < span.end).then_some(span).ok_or(FormatError::Malformed("a record is empty"))
    }

    fn text(&mut self) -> Result<String, FormatError> {
        let length = usize::from(u16::from_le_bytes(self.array()?));
        let text = String::from_utf8(self.0.get(..length).ok_or(TOO_SHORT)?.to_vec());
        self.0.advance(length);
        text.map_err(|_| FormatError::Malformed("a text is not UTF-8"))
    }

    fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Fields) -> Result<T, FormatError>,
    ) -> Result<Option<T>, FormatError> {
        match self.array()? {
            [0] => Ok(None),
            [1] => read(self).map(Some),
            _ => Err(FormatError::Malformed("a flag is neither 0 nor 1")),
        }
    }

    fn hello(&mut self) -> Result<Hello, FormatError> {
        let [version] = self.array()?;
        if version != VERSION {
            return Err(FormatError::Version(version));
        }
        let cursor = |fields: &mut Fields| {
            let (groups, group) = (fields.u32()?, GroupId(fields.u32()?));
            Ok(Cursor { groups, group, from: PageKey(fields.array()?) })
        };
        Ok(Hello {
            global: self.text()?,
            term: self.text()?,
            region: self.text()?,
            clock: self.i64()?,
            after: self.optional(Fields::span)?,
            copy: self.optional(cursor)?,
        })
    }
}
