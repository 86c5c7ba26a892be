//! Fuzzes the bytes on links: control frames, refusals and lane frames.
use bytes::{Bytes, BytesMut};
use orbweb_protocol::link::{LinkFrame, PROTOCOL_MAX, PROTOCOL_MIN, Refusal};
use orbweb_protocol::peer::FRAME_BYTES_MAX;
use orbweb_transport::frames::{FrameError, LaneFrame, split_frame};

use super::{outcome, seeds::golden};

pub(crate) fn run(input: &[u8]) -> u64 {
    outcome((control(input), refusal(input), lane(input), stream(input)))
}

fn control(input: &[u8]) -> Option<u16> {
    let frame = LinkFrame::decode(input).ok()?;
    let encoded = frame.encode().expect("a decoded frame can be encoded");
    assert_eq!(LinkFrame::decode(&encoded).expect("an encoded frame can be decoded"), frame);
    match frame {
        LinkFrame::Hello(hello) => {
            let common = hello.common_version(PROTOCOL_MIN, PROTOCOL_MAX);
            assert!(common.is_none_or(|common| {
                (PROTOCOL_MIN..=PROTOCOL_MAX).contains(&common)
                    && (hello.version_min..=hello.version_max).contains(&common)
            }));
            Some(common.unwrap_or(0))
        }
        LinkFrame::Accept(_) => Some(100),
        LinkFrame::Ping { .. } => Some(101),
        LinkFrame::Pong { .. } => Some(102),
        LinkFrame::Gossip(_) => Some(103),
    }
}

fn refusal(input: &[u8]) -> String {
    let refusal = Refusal::decode(input);
    assert_eq!(Refusal::decode(&refusal.encode()), refusal);
    assert_eq!(refusal.clone().mirrored().mirrored(), refusal);
    format!("{:?}", std::mem::discriminant(&refusal))
}

fn lane(input: &[u8]) -> u8 {
    match LaneFrame::parse(Bytes::copy_from_slice(input), &mut Default::default()) {
        Ok(LaneFrame::Direct(frame)) => {
            let encoded = rmp_serde::to_vec(&frame).expect("a decoded frame can be encoded");
            let decoded = orbweb_protocol::msgpack::decode(&encoded);
            assert_eq!(frame, decoded.expect("an encoded frame can be decoded"));
            1
        }
        Ok(LaneFrame::Relay { frame, .. }) => {
            assert!(input.ends_with(&frame), "the relayed frame differs from the received one");
            2
        }
        Err(FrameError::Decode(_)) => 3,
        Err(_) => 4,
    }
}

/// Checks that the input survives framing unchanged, and that parsing the input itself as a stream of frames
/// terminates.
fn stream(input: &[u8]) -> usize {
    let length = u32::try_from(input.len()).expect("a short input").to_le_bytes();
    let mut stream = BytesMut::from(&[&length, input, &length[..2]].concat()[..]);
    let frame = split_frame(&mut stream, input.len()).expect("a length within the limit");
    assert_eq!((frame.as_deref(), &stream[..]), (Some(input), &length[..2]));
    let (mut stream, mut frames) = (BytesMut::from(input), 0);
    while let Ok(Some(frame)) = split_frame(&mut stream, FRAME_BYTES_MAX) {
        frames += 1;
        assert!(frame.len() + 4 <= input.len());
    }
    frames.min(3)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let frames = golden(include_str!("../../fixtures/golden/frames-1.txt"), &[]);
    let direct = frames.iter().map(|frame| [&[0], &frame[..]].concat());
    let relayed = frames.iter().take(1).map(|frame| [&[1][..], &[7; 32], frame].concat());
    let control = golden(include_str!("../../fixtures/golden/link-frames-1.txt"), &[]);
    control.into_iter().chain(direct).chain(relayed).collect()
}
