//! Golden files: the bytes that nodes of released versions send and understand. A cluster is upgraded
//! node by node, so a line that stands in one of these files never changes.
//!
//! A new kind of frame or a new field adds lines. The test that fails prints them; add them to the
//! file of the newest version.
//! Nodes never send these to a node that speaks an older version of the protocol: see
//! [`super::link::PROTOCOL_MAX`].
mod frames;
mod parts;
mod replicas;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::channel::{Channel, ChannelOptions};
use super::codes::ErrorCode;
use super::ids::{ClientId, Epoch, Incarnation, NodeId, Position, Slot, StreamEpoch};
use super::link::{Accept, Hello, LinkFrame, Refusal, Refuse};
use super::message::{ClientInfo, History, Message, OperationId, Publication, Recover};
use super::peer::*;
use super::user::{Revoked, Stamp, Stamped, Status, UserChange, UserState};
use frames::{link_frames, orders, ownership, refusals, requests};
use parts::*;

const FRAMES: &str = concat!(
    include_str!("../../../tests/golden/frames-1.txt"),
    include_str!("../../../tests/golden/frames-2.txt"),
    include_str!("../../../tests/golden/frames-3.txt"),
    include_str!("../../../tests/golden/frames-4.txt"),
    include_str!("../../../tests/golden/frames-5.txt")
);
const LINK_FRAMES: &str = include_str!("../../../tests/golden/link-frames-1.txt");

/// The name of a value in its file: the names of its enums, outermost first.
fn name_of(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(|c| c.is_alphanumeric()).collect()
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
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Compares values with the lines of a golden file. Each value must be encoded to the bytes of a line, and
/// the bytes of each line must be read as one of the values.
fn compare<T: PartialEq + Debug>(
    values: &[T],
    golden: &str,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T,
) {
    let lines: BTreeSet<&str> = golden.lines().filter(|line| !line.starts_with('#')).collect();
    let wanted = |value: &T| format!("{} {}", name_of(value), hex(&encode(value)));
    let missing: Vec<String> =
        values.iter().map(wanted).filter(|line| !lines.contains(&**line)).collect();
    assert!(
        missing.is_empty(),
        "not in the golden file. If these are new kinds, add them; else the bytes of a released \
         version have changed, which breaks clusters that are being upgraded:\n{}",
        missing.join("\n")
    );
    for line in lines {
        let (name, bytes) = line.split_once(' ').expect("a name and bytes");
        let value = decode(&unhex(bytes));
        assert_eq!(name_of(&value), name);
        assert!(values.contains(&value), "{name} is read as something else: {value:?}");
    }
}

/// Checks that every variant is in the encoded bytes, where MessagePack writes its name as a short text.
fn assert_all_shown<T: DeserializeOwned + Debug>(encoded: &[Vec<u8>]) {
    for variant in variants::<T>() {
        let mut text = rmp_serde::to_vec(&variant).expect("a text");
        // A text of 32 bytes and more has a longer head; no name is that long.
        assert_eq!(text.len(), variant.len() + 1, "{variant}");
        let shown = encoded.iter().any(|bytes| bytes.windows(text.len()).any(|w| w == text));
        assert!(shown, "no golden frame shows {variant} of {}", std::any::type_name::<T>());
        text.clear();
    }
}

fn pack(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("our own types")
}

#[test]
fn frames_between_cores_are_those_of_released_versions() {
    let frames = [requests(), orders(), ownership(), replicas::frames()].concat();
    compare(&frames, FRAMES, pack, |bytes| rmp_serde::from_slice(bytes).expect("a frame"));
    let encoded: Vec<Vec<u8>> = frames.iter().map(pack).collect();
    assert_all_shown::<PeerFrame>(&encoded);
    assert_all_shown::<Body>(&encoded);
    assert_all_shown::<Outcome>(&encoded);
    assert_all_shown::<Query>(&encoded);
    assert_all_shown::<Answer>(&encoded);
    assert_all_shown::<Recover>(&encoded);
    assert_all_shown::<Change>(&encoded);
    assert_all_shown::<UserChange>(&encoded);
    assert_all_shown::<UserState>(&encoded);
    assert_all_shown::<Status>(&encoded);
    assert_all_shown::<Revoked>(&encoded);
    assert_all_shown::<Order>(&encoded);
    assert_all_shown::<Act>(&encoded);
    assert_all_shown::<Found>(&encoded);
    assert_all_shown::<Detail>(&encoded);
    assert_all_shown::<ErrorCode>(&encoded);
    values::assert_shown(&encoded);
}

#[test]
fn frames_of_links_are_those_of_released_versions() {
    let decode = |bytes: &[u8]| LinkFrame::decode(bytes).expect("a frame");
    let encode = |frame: &LinkFrame| frame.encode().expect("our own types");
    let (refused, links): (Vec<&str>, Vec<&str>) =
        LINK_FRAMES.lines().partition(|line| line.starts_with("Refuse "));
    compare(&link_frames(), &links.join("\n"), encode, decode);
    // The text is for people, so later versions may change it.
    let refuse = |reason| Refuse { text: "why".to_owned(), reason };
    let refuses: Vec<Refuse> = refusals().into_iter().map(refuse).collect();
    let encode = |refuse: &Refuse| rmp_serde::to_vec_named(refuse).expect("our own types");
    let decode = |bytes: &[u8]| rmp_serde::from_slice::<Refuse>(bytes).expect("a refusal");
    compare(&refuses, &refused.join("\n"), encode, decode);
    let encoded: Vec<Vec<u8>> = refuses.iter().map(encode).collect();
    assert_all_shown::<Refusal>(&encoded);
    let encoded: Vec<Vec<u8>> = link_frames().iter().filter_map(|f| f.encode().ok()).collect();
    assert_all_shown::<LinkFrame>(&encoded);
}
