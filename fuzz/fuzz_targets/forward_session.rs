//! Any bytes as SQL text, and as the messages of a client and two servers in any order: no panic, no endless loop,
//! and each server gets only whole messages.

#![no_main]

use forward::session::{Session, Side, Step};
use forward::sql::{Lexer, classify};
use fuzz::within;
use libfuzzer_sys::fuzz_target;
use pgwire::frames::{Frames, Piece, message};
use pgwire::report::REPORT;

fn check_text(text: &[u8]) {
    for standard_strings in [true, false] {
        let mut end = 0;
        for token in Lexer::new(text, standard_strings) {
            assert!(end <= token.span.start && token.span.start < token.span.end);
            end = token.span.end;
        }
        assert!(end <= text.len());
        let invalid = classify(text, standard_strings).invalid;
        assert!(invalid.is_none_or(|(span, _)| text.get(span).is_some()));
    }
}

/// Each line is an event: its source, a message type and a body.
fn check_session(input: &[u8]) {
    // A report of an idle session with its settings.
    let login = [message(REPORT, &[b"i\x01", &[0; 20]])];
    let mut session = Session::from_login(&login);
    for line in input.split(|byte| *byte == b'\n') {
        let [source, kind, body @ ..] = line else { continue };
        let bytes = message(*kind, &[body]);
        match source {
            b'r' => session.on_server(Side::Replica, Piece::Whole(&bytes)),
            b'w' => session.on_server(Side::Writer, Piece::Whole(&bytes)),
            b'l' => session.on_lost(Side::Writer),
            b'x' => session.on_cancel(),
            b'p' => session.on_writer_unused(),
            b's' => session.show_activity(),
            _ => session.on_client(&bytes),
        }
        loop {
            match session.advance() {
                Step::Receive => break,
                Step::Close => return,
                Step::Connect if kind % 4 == 0 => session.fail("08001", "no writer", ""),
                Step::Connect if kind % 4 == 1 => session.on_connected(),
                Step::Connect => session.on_writer_login(&login),
                Step::Replay { .. } => session.on_replay(kind % 2 == 0),
            }
        }
        let output = std::mem::take(&mut session.output);
        for bytes in [output.client, output.replica, output.writer] {
            let mut frames = Frames::default();
            frames.push(&bytes);
            while frames.message(usize::MAX).expect("a valid length").is_some() {}
            assert!(frames.unread().is_empty());
        }
    }
}

fuzz_target!(|input: &[u8]| {
    within((1 << 20) + 512 * input.len(), || {
        check_text(input);
        check_session(input);
    });
});
