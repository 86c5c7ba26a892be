//! Golden files: the bytes that nodes of released versions send and understand. A cluster is upgraded node by node, so
//! an existing line in these files never changes.
//!
//! A new kind of frame or a new field adds lines. The failing test prints them; add them to the file of the newest
//! version. Nodes never send new frames to a node with an older protocol version: see [`super::link::PROTOCOL_MAX`].
mod backup;
mod batches;
mod collections;
mod fanout;
mod frames;
mod large_slots;
mod parts;
mod replicas;
mod sessions;
mod transfer;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::channel::{Channel, ChannelOptions};
use super::codes::ErrorCode;
use super::identity::{ClusterId, DiskId, Identity, Provenance};
use super::ids::{ClientId, Epoch, Incarnation, NodeId, Position, Slot, StreamEpoch};
use super::link::{Accept, Hello, LinkFrame, Refusal, Refuse};
use super::membership::MemberAddress;
use super::message::{ClientInfo, HistoryQuery, Message, OperationId, Publication, Recover};
use super::peer::*;
use super::user::{Stamp, StampedChange, Status, TokenRevocation, UserChange, UserState};
use frames::{control_commands, link_frames, ownership, refusals, requests};
use parts::*;

const FRAMES: &str = concat!(
    include_str!("../../../tests/fixtures/golden/frames-1.txt"),
    include_str!("../../../tests/fixtures/golden/frames-2.txt"),
    include_str!("../../../tests/fixtures/golden/frames-3.txt"),
    include_str!("../../../tests/fixtures/golden/frames-4.txt"),
    include_str!("../../../tests/fixtures/golden/frames-5.txt"),
    include_str!("../../../tests/fixtures/golden/frames-6.txt"),
    include_str!("../../../tests/fixtures/golden/frames-7.txt"),
    include_str!("../../../tests/fixtures/golden/frames-8.txt"),
    include_str!("../../../tests/fixtures/golden/frames-9.txt")
);
const LINK_FRAMES: &str = include_str!("../../../tests/fixtures/golden/link-frames-1.txt");
/// The beginnings of the lines that no supported release sends. This build needn't decode them.
const RETIRED: &[&str] = &[
    "Fanout ",
    "Confirm ",
    "Confirmed ",
    // Without `live_hash`.
    "Prepare 81a75072657061726593",
    // The reason `Copies`.
    "Refuse 82a474657874a3776879a6726561736f6e81a6436f70696573",
];

/// The label of encoded bytes in a golden file: the wire name of the outermost variant. `Refuse` is the only struct.
fn name_of(bytes: &[u8]) -> String {
    let name = super::msgpack::decode_named::<String>(bytes).ok();
    let map = super::msgpack::decode_named::<BTreeMap<String, IgnoredAny>>(bytes).ok();
    let variant = map.filter(|map| map.len() == 1).and_then(|map| map.into_keys().next());
    name.or(variant).unwrap_or_else(|| "Refuse".to_owned())
}

/// The names of an enum's variants: serde lists them in its error about a variant that doesn't exist.
fn variants<T: DeserializeOwned + Debug>() -> Vec<String> {
    let error = serde_json::from_str::<T>("\"?\"").expect_err("no variant has this name");
    let text = error.to_string();
    let names: Vec<String> = text.split('`').skip(3).step_by(2).map(str::to_owned).collect();
    assert!(!names.is_empty(), "no variants in {text:?}");
    names
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |index| u8::from_str_radix(&text[index..index + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Compares values with the lines of a golden file. Each value must encode to the bytes of a line, and the bytes of
/// each line must decode to one of the values.
fn compare<T: PartialEq + Debug>(
    values: &[T],
    golden: &str,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T,
) {
    let is_retired = |line: &str| RETIRED.iter().any(|start| line.starts_with(start));
    let lines: BTreeSet<&str> =
        golden.lines().filter(|line| !line.starts_with('#') && !is_retired(line)).collect();
    let expected_line = |value: &T| format!("{} {}", name_of(&encode(value)), hex(&encode(value)));
    let missing: Vec<String> =
        values.iter().map(expected_line).filter(|line| !lines.contains(&**line)).collect();
    assert!(
        missing.is_empty(),
        "not in the golden file. If these are new kinds, add them; else the bytes of a released \
         version have changed, which breaks clusters that are being upgraded:\n{}",
        missing.join("\n")
    );
    for line in lines {
        let (name, bytes) = line.split_once(' ').expect("a name and bytes");
        let value = decode(&unhex(bytes));
        assert_eq!(name_of(&encode(&value)), name);
        assert!(values.contains(&value), "{name} decodes to something else: {value:?}");
    }
}

/// Checks that every variant occurs in the encoded bytes, where MessagePack writes its name as a short string.
fn assert_all_covered<T: DeserializeOwned + Debug>(encoded: &[Vec<u8>]) {
    for variant in variants::<T>() {
        let mut text = rmp_serde::to_vec(&variant).expect("a string");
        // A string of 32 bytes or more has a longer header; no name is that long.
        assert_eq!(text.len(), variant.len() + 1, "{variant}");
        let covered = encoded.iter().any(|bytes| bytes.windows(text.len()).any(|w| w == text));
        assert!(covered, "no golden frame contains {variant} of {}", std::any::type_name::<T>());
        text.clear();
    }
}

fn to_msgpack(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("frames can be encoded")
}

#[test]
fn peer_frames_match_released_versions() {
    let frames = [
        requests(),
        control_commands(),
        ownership(),
        replicas::frames(),
        transfer::frames(),
        backup::frames(),
        batches::frames(),
        collections::frames(),
        sessions::frames(),
        fanout::frames(),
        fanout::missed(),
        replicas::with_revocations(),
        sessions::frames_of_version_7(),
        collections::stream_frames(),
        large_slots::frames(),
        vec![replicas::promise_with_predecessors(), PeerFrame::Busy(SLOT)],
        replicas::with_lost_revocations(),
        replicas::recall(),
        replicas::with_waits(),
        vec![replicas::gaps(), batches::patch(), values::early_reply(), replicas::partial_record()],
    ]
    .concat();
    compare(&frames, FRAMES, to_msgpack, |bytes| PeerFrame::decode(bytes).expect("a frame"));
    let encoded: Vec<Vec<u8>> = frames.iter().map(to_msgpack).collect();
    assert_all_covered::<PeerFrame>(&encoded);
    assert_all_covered::<FanoutMessage>(&encoded);
    assert_all_covered::<OperationBody>(&encoded);
    assert_all_covered::<Outcome>(&encoded);
    assert_all_covered::<Query>(&encoded);
    assert_all_covered::<Response>(&encoded);
    assert_all_covered::<Recover>(&encoded);
    assert_all_covered::<Change>(&encoded);
    assert_all_covered::<UserChange>(&encoded);
    assert_all_covered::<UserState>(&encoded);
    assert_all_covered::<Status>(&encoded);
    assert_all_covered::<TokenRevocation>(&encoded);
    assert_all_covered::<ControlCommand>(&encoded);
    assert_all_covered::<ConnectionAction>(&encoded);
    assert_all_covered::<ControlResult>(&encoded);
    assert_all_covered::<EventDetail>(&encoded);
    assert_all_covered::<ErrorCode>(&encoded);
    values::assert_covered(&encoded);
    collections::assert_covered(&encoded);
}

#[test]
fn link_frames_match_released_versions() {
    let decode = |bytes: &[u8]| LinkFrame::decode(bytes).expect("a frame");
    let encode = |frame: &LinkFrame| frame.encode().expect("frames can be encoded");
    let (refused, links): (Vec<&str>, Vec<&str>) =
        LINK_FRAMES.lines().partition(|line| line.starts_with("Refuse "));
    compare(&link_frames(), &links.join("\n"), encode, decode);
    // The text is for people, so later versions may change it.
    let refuse = |reason| Refuse { text: "why".to_owned(), reason };
    let refuse_frames: Vec<Refuse> = refusals().into_iter().map(refuse).collect();
    let encode =
        |refuse: &Refuse| rmp_serde::to_vec_named(refuse).expect("refusals can be encoded");
    let decode = |bytes: &[u8]| super::msgpack::decode_named::<Refuse>(bytes).expect("a refusal");
    compare(&refuse_frames, &refused.join("\n"), encode, decode);
    let encoded: Vec<Vec<u8>> = refuse_frames.iter().map(encode).collect();
    assert_all_covered::<Refusal>(&encoded);
    let encoded: Vec<Vec<u8>> = link_frames().iter().filter_map(|f| f.encode().ok()).collect();
    assert_all_covered::<LinkFrame>(&encoded);
}
