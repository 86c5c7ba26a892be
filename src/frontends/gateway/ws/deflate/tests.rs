//! Tests of compression, with valid and malicious messages.
use proptest::prelude::*;

use super::*;

/// The frame payload for a message; `None` if it isn't compressed.
fn compressed_payload(message: &[u8]) -> Option<Vec<u8>> {
    set_compression_threshold(0);
    let frame = compress_frame(true, message)?;
    assert_eq!(frame[0], 0xc1, "an unfragmented, compressed text message");
    let header = match frame[1] {
        126 => 4,
        127 => 10,
        _ => 2,
    };
    Some(frame[header..].to_vec())
}

#[test]
fn the_examples_of_the_rfc_are_decompressed() {
    let hello =
        |compressed: &[u8]| decompress_message(compressed, 100).expect("a compressed message");
    let cases: [&[u8]; 4] = [
        &[0xf2, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00],
        // A stored (uncompressed) block.
        &[0x00, 0x05, 0x00, 0xfa, 0xff, 0x48, 0x65, 0x6c, 0x6c, 0x6f, 0x00],
        // The stream ends within the message.
        &[0xf3, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00, 0x00],
        // Two blocks.
        &[0xf2, 0x48, 0x05, 0x00, 0x00, 0x00, 0xff, 0xff, 0xca, 0xc9, 0xc9, 0x07, 0x00],
    ];
    for case in cases {
        assert_eq!(hello(case), b"Hello", "{case:x?}");
    }
    assert_eq!(hello(&[0x00]), b"");
}

#[test]
fn a_decompression_bomb_is_refused_at_the_size_limit() {
    let bomb = compressed_payload(&vec![b' '; 100_000]).expect("a short message");
    assert!(bomb.len() < 1_000, "{} bytes", bomb.len());
    assert_eq!(decompress_message(&bomb, 100_000).expect("the maximum size").len(), 100_000);
    assert_eq!(decompress_message(&bomb, 99_999), Err(WsError::TooBig));
}

#[test]
fn a_message_of_many_empty_blocks_is_refused_early() {
    // Four empty blocks of ten bits each, and an empty final block.
    for blocks in [&[0x02, 0x08, 0x20, 0x80, 0x00][..], &[0x03, 0x00]] {
        let few = blocks.repeat(10);
        assert_eq!(decompress_message(&few, 100).as_deref(), Ok(&[][..]));
        let many = blocks.repeat(100);
        assert!(matches!(decompress_message(&many, 100), Err(WsError::Framing(_))));
    }
}

#[test]
fn each_message_is_compressed_independently() {
    let text = br#"{"push":{"channel":"chat:lobby","pub":{"data":{"text":"Hello, Hello, Hello, Hello"}}}}"#;
    assert_eq!(compress_frame(true, text), None, "below the threshold");
    set_compression_threshold(0);
    let first = compress_frame(true, text).expect("a shorter message");
    assert!(first.len() < text.len());
    assert_eq!(Some(first), compress_frame(true, text));
    assert_eq!(compress_frame(true, b"no room"), None, "compression doesn't shrink it");
}

#[test]
fn supported_offers_are_accepted() {
    let default_response = Some(RESPONSE.to_owned());
    let cases = [
        ("permessage-deflate", default_response.clone()),
        ("permessage-deflate; client_max_window_bits", default_response.clone()),
        (
            "Permessage-Deflate;client_max_window_bits = \"10\" ; server_no_context_takeover",
            default_response.clone(),
        ),
        ("x-webkit-deflate-frame, permessage-deflate", default_response.clone()),
        ("permessage-deflate; server_max_window_bits=10, permessage-deflate", default_response),
        (
            "permessage-deflate; server_max_window_bits=15",
            Some(format!("{RESPONSE}; server_max_window_bits=15")),
        ),
        ("", None),
        ("permessage-deflate; server_max_window_bits=10", None),
        ("permessage-deflate; client_max_window_bits=16", None),
        ("permessage-deflate; client_no_context_takeover=1", None),
        ("permessage-deflate; client_max_window_bits; client_max_window_bits", None),
        ("permessage-deflate; level=9", None),
    ];
    for (offers, response) in cases {
        assert_eq!(negotiate(offers), response, "{offers}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn compression_round_trips(pattern in prop::collection::vec(any::<u8>(), 1..300), times in 3..400usize) {
        let payload = pattern.repeat(times);
        if let Some(compressed) = compressed_payload(&payload) {
            let decompressed = decompress_message(&compressed, payload.len()).expect("valid compressed data");
            prop_assert!(decompressed == payload);
        }
    }

    #[test]
    fn random_input_is_refused_or_within_the_limit(noise in prop::collection::vec(any::<u8>(), 0..2000)) {
        if let Ok(decompressed) = decompress_message(&noise, 10_000) {
            prop_assert!(decompressed.len() <= 10_000);
        }
    }
}
