//! The stream's format, and what a follower does with messages that do not fit.

use backup::Time;
use backup::format::FormatError;
use backup::format::chunk::Chunk;
use backup::format::log::LogObject;
use bytes::Bytes;
use protocol::Record;
use replication::follower::intake::{Action, Fault, Intake};
use replication::message::{Cursor, Hello, Message, Seed, Status};
use types::{GroupId, Lsn, PageKey, Span, Timeline};
use wire::Change;

use crate::world::World;

const fn span(start: u64) -> Span {
    Span { start: Lsn(start), end: Lsn(start + 8) }
}

const SEED: Seed = Seed { start: span(800), watermark: 7, timeline: Timeline(3), groups: 1 };

fn log(timeline: u32, after: Span) -> Message {
    let parts = vec![(GroupId(2), vec![Change::Apply(PageKey::MIN)], Bytes::from("body"))];
    let records = vec![Record { span: span(after.end.0), prev: after.start, parts }];
    Message::Log(
        Timeline(timeline),
        1,
        LogObject { after, watermark: 9, archived: Time(0), records },
    )
}

fn chunk(read_point: Lsn) -> Message {
    let pages = vec![(PageKey::MIN, Bytes::from("page"))];
    Message::Chunk(Chunk {
        group: GroupId(0),
        from: PageKey::MIN,
        to: PageKey::MAX,
        read_point,
        pages,
    })
}

fn samples() -> Vec<Message> {
    let (global, term, region) = ("9f".to_owned(), "ab".to_owned(), "west".to_owned());
    let (after, copy, problem) = (Some(span(8)), Some(Cursor::first(2)), "ünknown".to_owned());
    let stamp = Some((Time(5), 6));
    vec![
        Message::Hello(Hello { global, term, region, after, copy, clock: -1 }),
        Message::Confirm(Lsn(9), 3),
        Message::Refused("no".to_owned()),
        Message::Forgotten,
        Message::Seed(SEED),
        chunk(Lsn(808)),
        log(3, SEED.start),
        Message::Status(Status { durable: Lsn(1), groups: 2, echo: 3, held: 4, stamp, problem }),
    ]
}

#[test]
fn messages_survive_encoding_and_damaged_ones_never_panic_a_follower() {
    let mut random = World::new(1);
    for sample in samples() {
        let encoded = sample.encode();
        assert_eq!(Message::decode(encoded.clone().into()), Ok(sample));
        for _ in 0..2000 {
            let mut damaged = encoded.clone();
            let at = random.below(damaged.len() as u64) as usize;
            match random.below(3) {
                0 => damaged.truncate(at),
                1 => damaged.insert(at, random.below(256) as u8),
                _ => damaged[at] = random.below(256) as u8,
            }
            let Ok(message) = Message::decode(damaged.into()) else { continue };
            assert_eq!(Message::decode(message.encode().into()).as_ref(), Ok(&message));
            let mut intake = Intake::new(SEED.start, Timeline(3), true).unwrap();
            for action in intake.take(message).unwrap_or_default() {
                assert!(
                    !matches!(action, Action::Append(record, _) if record.prev != SEED.start.start)
                );
            }
        }
    }
    assert_eq!(Message::decode(Bytes::from_static(&[1, 2])), Err(FormatError::Version(2)));
}

#[test]
fn a_follower_takes_nothing_that_does_not_continue_its_volume() {
    let is_broken = |outcome| matches!(outcome, Err(Fault::Broken(_)));
    let mut intake = Intake::new(Span::ZERO, Timeline(1), false).unwrap();
    assert!(is_broken(intake.take(log(3, SEED.start))) && is_broken(intake.take(chunk(Lsn(808)))));
    intake.take(Message::Seed(SEED)).unwrap();
    assert!(is_broken(intake.take(chunk(Lsn(800)))), "pages from before the start");
    let Message::Chunk(mut long) = chunk(Lsn(816)) else { unreachable!() };
    long.pages[0].1 = vec![0; types::BATCH_BYTES_MAX].into();
    assert!(is_broken(intake.take(Message::Chunk(long))), "more than a batch");
    intake.take(chunk(Lsn(816))).unwrap();
    assert!(!intake.is_whole_at(Lsn(808)) && intake.is_whole_at(Lsn(816)));
    assert!(
        is_broken(intake.take(log(3, span(900)))) && is_broken(intake.take(Message::Seed(SEED)))
    );
    assert!(matches!(intake.take(log(2, SEED.start)), Err(Fault::Reseed(_))));
    let actions = intake.take(log(5, SEED.start)).unwrap();
    assert_eq!(actions[..2], [Action::Groups(3), Action::Timeline(Timeline(5))]);
    assert!(matches!(Intake::new(span(8), Timeline(1), false), Err(Fault::Reseed(_))));
}

#[test]
fn a_stamps_age_is_never_understated_whatever_the_clocks_and_delays() {
    let mut random = World::new(2);
    let status = |echo, held, stamp| Status {
        durable: Lsn(1),
        groups: 1,
        echo,
        held,
        stamp,
        problem: String::new(),
    };
    for _ in 0..1000 {
        let [there, held, age, back, offset, wall] =
            [20, 20, 24, 20, 40, 50].map(|bits| random.below(1 << bits).cast_signed());
        // In true time the follower reads its clock at zero.
        let arrived = there + held + back;
        let found = status(offset, held, Some((Time(wall), age))).stamp_age(offset + arrived);
        let (bound, round_trip) = found.unwrap();
        assert_eq!(round_trip.cast_signed(), there + back);
        assert_eq!(bound.cast_signed() - (age + back), there, "too old by the way there");
    }
    for (low, high) in [(i64::MIN, i64::MAX), (i64::MAX, i64::MIN)] {
        assert!(status(low, low, Some((Time(low), high))).stamp_age(high).is_some());
    }
}
