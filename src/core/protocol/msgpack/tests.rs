//! The decoder reads all that `rmp_serde` writes, and accepts nothing that `rmp_serde` would read differently.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use proptest::prelude::*;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::*;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Empty;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Sample {
    Unit,
    Numbers(u64, i64, u128),
    Record { flag: Option<bool>, empty: Empty, address: SocketAddr },
    Text(String),
    Bytes(Bytes),
    List(Vec<Sample>),
    Map(BTreeMap<u32, Sample>),
}

fn samples() -> impl Strategy<Value = Sample> {
    let numbers = |(bits, shift): (u128, u32)| {
        Sample::Numbers(bits as u64 >> shift, bits as i64 >> shift, bits)
    };
    let record = |(flag, ip, port)| Sample::Record {
        flag,
        empty: Empty,
        address: SocketAddr::new(ip, port),
    };
    let leaf = prop_oneof![
        Just(Sample::Unit),
        (any::<u128>(), 0..64_u32).prop_map(numbers),
        any::<(Option<bool>, IpAddr, u16)>().prop_map(record),
        any::<String>().prop_map(Sample::Text),
    ];
    leaf.prop_recursive(3, 20, 4, |inner| prop::collection::vec(inner, 0..4).prop_map(Sample::List))
}

proptest! {
    #[test]
    fn values_round_trip_and_their_prefixes_are_refused(sample in samples()) {
        let named = rmp_serde::to_vec_named(&sample).unwrap();
        prop_assert_eq!(&decode_named::<Sample>(&named).unwrap(), &sample);

        let bytes = rmp_serde::to_vec(&sample).unwrap();
        prop_assert_eq!(decode::<Sample>(&bytes).unwrap(), sample);
        for len in 0..bytes.len() {
            prop_assert!(decode::<Sample>(&bytes[..len]).is_err());
        }
    }

    #[test]
    fn damaged_bytes_are_refused_or_read_as_the_library_does(sample in samples(), byte: u8) {
        let bytes = rmp_serde::to_vec(&sample).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] = byte;
            if let Ok(decoded) = decode::<Sample>(&damaged) {
                prop_assert_eq!(rmp_serde::from_slice(&damaged).ok(), Some(decoded));
            }
        }
    }
}

#[test]
fn lengths_of_each_width_are_read() {
    for len in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        let sample = Sample::List(vec![
            Sample::Text("a".repeat(len)),
            Sample::Bytes(vec![0xff; len].into()),
            Sample::List(vec![Sample::Unit; len]),
            Sample::Map((0..len as u32).map(|key| (key, Sample::Unit)).collect()),
        ]);
        assert!(decode::<Sample>(&rmp_serde::to_vec(&sample).unwrap()).unwrap() == sample, "{len}");
    }
}

#[test]
fn an_unknown_field_without_a_name_is_refused() {
    let bytes = rmp_serde::to_vec(&(1.5_f32, -0.1)).unwrap();
    assert_eq!(decode::<(f32, f64)>(&bytes).unwrap(), (1.5, -0.1));
    assert!(decode::<(f32,)>(&bytes).is_err());
}

#[test]
fn excessive_nesting_is_refused() {
    // Nested one-element arrays; the innermost is empty.
    let nested = |levels: usize| [vec![0x91; levels], vec![0x90]].concat();
    assert!(decode::<IgnoredAny>(&nested(DEPTH_MAX - 1)).is_ok());
    let error = decode::<IgnoredAny>(&nested(100_000)).expect_err("too deep");
    assert_eq!(error.to_string(), "depth limit exceeded");
}

#[test]
fn each_value_array_and_map_counts_as_an_element() {
    let map = BTreeMap::from([("key", Some(1.5)), ("other", None)]);
    let value = (true, -1, u128::MAX, Bytes::from_static(b"\xff"), map);
    let bytes = rmp_serde::to_vec(&value).expect("these types can be encoded");
    assert!(decode_bounded::<IgnoredAny>(&bytes, 10).is_ok());
    let error = decode_bounded::<IgnoredAny>(&bytes, 9).expect_err("one too many");
    assert_eq!(error.to_string(), "too many elements");
}
