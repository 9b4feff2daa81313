//! Packed batches: what a builder encodes, compressed or not, reads back as the same parts.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;
use wire::{
    Batch, BatchBuilder, BatchHeader, Decoder, Frame, Message, PackedBatch, WireError, frame,
};

use crate::strategies::batch;

fn build(batch: &Batch) -> Bytes {
    let mut builder = BatchBuilder::new(batch.header.base);
    batch.parts.iter().for_each(|part| builder.push(part));
    builder.finish(&batch.header)
}

/// A batch that is long and repetitive enough to be compressed.
fn compressible() -> impl Strategy<Value = Batch> {
    batch().prop_filter_map("it has no parts", |mut batch| {
        batch.parts.first_mut()?.body = b"0123456789".repeat(20_000).into();
        Some(batch)
    })
}

/// Puts the checksums of an edited batch right.
fn seal(mut bytes: Vec<u8>) -> Bytes {
    let (header, body) = bytes.split_at_mut(BatchHeader::SIZE);
    let seed = crc32c::crc32c(&[&header[16..36], &header[40..48]].concat());
    header[8..12].copy_from_slice(&crc32c::crc32c_append(seed, body).to_le_bytes());
    let crc = crc32c::crc32c_append(seed, &header[8..]);
    header[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes.into()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_received_batch_shares_no_memory_with_its_neighbours(
        mut batch in batch(),
        is_long in any::<bool>(),
    ) {
        if let Some(part) = batch.parts.first_mut().filter(|_| is_long) {
            part.body = vec![7; 2 << 20].into();
        }
        let sent = frame::encode(7, &Message::AppendPacked(PackedBatch::from(&batch)));
        let mut decoder = Decoder::new();
        decoder.established();
        decoder.feed(&sent.repeat(3));
        for _ in 0..3 {
            let Ok(Some(Frame::Message { message: Message::AppendPacked(packed), .. })) = decoder.next() else {
                panic!("a batch was sent");
            };
            prop_assert_eq!(&packed.unpack(), &batch);
            let encoded = packed.encoded().clone();
            drop(packed);
            prop_assert!(encoded.is_unique());
        }
    }

    #[test]
    fn a_built_batch_unpacks_to_its_parts_and_converts_to_format_1(
        batch in prop_oneof![batch(), compressible()],
    ) {
        let encoded = build(&batch);
        let packed = PackedBatch::parse(encoded.clone()).expect("own encoding");
        prop_assert_eq!(&packed.unpack(), &batch);
        prop_assert_eq!(packed.body_bytes(), batch.parts.iter().map(|part| part.body.len()).sum::<usize>());
        prop_assert_eq!(BatchHeader::peek(&encoded), Ok((batch.header.clone(), encoded.len())));
        prop_assert_eq!(PackedBatch::to_plain(encoded.clone()), Ok(batch.encode()));
        let sent = [frame::append_packed_header(7, &encoded), encoded].concat();
        prop_assert_eq!(sent, frame::encode(7, &Message::AppendPacked(packed)).to_vec());
    }

    #[test]
    fn a_long_batch_is_compressed_and_refused_where_only_format_1_may_stand(batch in compressible()) {
        let encoded = build(&batch);
        prop_assert!(encoded.len() + 150_000 < batch.encode().len());
        prop_assert_eq!(Batch::decode(encoded), Err(WireError::Unknown { what: "batch format", value: 2 }));
    }

    #[test]
    fn a_damaged_compressed_body_is_an_error_or_a_well_formed_batch(
        batch in compressible(),
        edits in proptest::collection::vec((any::<Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = build(&batch).to_vec();
        let body = &mut bytes[BatchHeader::SIZE..];
        edits.into_iter().for_each(|(at, value)| body[at.index(body.len())] = value);
        if let Ok(packed) = PackedBatch::parse(seal(bytes)) {
            let unpacked = packed.unpack();
            prop_assert_eq!(Batch::decode(unpacked.encode()), Ok(unpacked));
        }
    }

    #[test]
    fn a_length_that_the_body_cannot_hold_is_refused_before_memory_is_taken(batch in compressible()) {
        let mut bytes = build(&batch).to_vec();
        bytes[BatchHeader::SIZE..][..4].copy_from_slice(&(60u32 << 20).to_le_bytes());
        let refused = matches!(PackedBatch::parse(seal(bytes)), Err(WireError::Limit { .. }));
        prop_assert!(refused);
    }
}
