//! Any bytes as a client's first packets and as a server's messages: an error or a packet, never before it is
//! whole, and the same in whatever pieces the bytes come.

#![no_main]

use fuzz::within;
use libfuzzer_sys::fuzz_target;
use pgwire::messages::{First, Messages, fatal, first};
use pgwire::routed::{Note, PREAMBLE_BYTES, Preamble};
use pgwire::startup::{Asked, PACKET_BYTES_MAX, Packet, client_hello, options, parse};

fn check_packet(input: &[u8]) {
    match parse(input, &mut Asked::default()) {
        Ok(Some((kind, length))) => {
            if kind == Packet::Start {
                assert!(options(&input[..length]).all(|(name, _)| !name.is_empty()));
            }
            assert!((8..=PACKET_BYTES_MAX).contains(&length));
            for cut in [0, 3, 7, length - 1] {
                assert_eq!(parse(&input[..cut], &mut Asked::default()), Ok(None), "decided early");
            }
        }
        Ok(None) => {}
        Err(error) => {
            let said = fatal(error.sqlstate(), &error.to_string(), "");
            assert_eq!(first(&said), First::Answer);
        }
    }
}

fn check_client_hello(input: &[u8]) {
    if let Ok(Some(length)) = client_hello(input) {
        assert_eq!(client_hello(&input[..length - 1]), Ok(None), "decided early");
        assert!(parse(input, &mut Asked::default()).is_err(), "it is a packet too");
    }
}

fn check_messages(input: &[u8]) {
    let Some((size, stream)) = input.split_first() else { return };
    let (mut whole, mut pieces) = (Messages::default(), Messages::default());
    whole.follow(stream);
    stream.chunks(usize::from(*size).max(1)).for_each(|piece| pieces.follow(piece));
    assert_eq!(whole.key(), pieces.key());
    assert_eq!(whole.may_end_with_error(), pieces.may_end_with_error());
    if let First::NotNow(why) = first(stream) {
        assert!(why.len() <= 3 * stream.len());
    }
}

fn check_routed(input: &[u8]) {
    if let Some(preamble) = Preamble::decode(input) {
        assert_eq!(preamble.encode(), input[..PREAMBLE_BYTES]);
        assert!(parse(input, &mut Asked::default()).is_err(), "a client could send it");
    }
    if let Some((bytes, note)) = input.first_chunk().and_then(|b| Some((*b, Note::decode(*b)?))) {
        assert_eq!(note.encode(), bytes);
    }
}

fuzz_target!(|input: &[u8]| {
    within(1024 + 4 * input.len(), || {
        check_packet(input);
        check_client_hello(input);
        check_messages(input);
        check_routed(input);
    });
});
