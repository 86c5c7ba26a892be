//! Fuzzes the serialized PHP values of GatewayWorker: session updates, and messages that become JSON.
use orbweb_php::{PhpValue, merge, to_json_lossy};
use serde::de::IgnoredAny;

use super::{outcome, size_bucket};

const JSON_BYTES_MAX: usize = 64 * 1024;

/// The input is a session, followed by its update.
pub(crate) fn run(input: &[u8]) -> u64 {
    let length = PhpValue::parse(input).map_or(input.len(), |value| value.raw().len());
    let (session, update) = input.split_at(length);
    let merged = merge(session, update).ok();
    if let Some(merged) = &merged {
        assert_eq!(PhpValue::parse(merged).map(PhpValue::raw), Some(&merged[..]));
    }
    let json = to_json_lossy(session, JSON_BYTES_MAX);
    if let Some(json) = &json {
        serde_json::from_slice::<IgnoredAny>(json).expect("valid JSON");
    }
    outcome([merged, json].map(|output| output.map(|bytes| (bytes[0], size_bucket(bytes.len())))))
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let values = [
        r#"a:3:{i:0;N;i:1;d:-1.5E+25;s:1:"k";a:1:{i:0;s:1:"x";}}"#,
        r#"a:2:{i:0;O:1:"A":1:{s:1:"x";b:1;}i:1;r:2;}"#,
        r#"a:2:{i:0;a:1:{i:-1;E:3:"A:B";}s:1:"k";R:2;}"#,
        r#"a:2:{i:1;C:1:"A":4:{i:1;}i:2;r:2;}"#,
    ];
    let pairs = values.iter().flat_map(|session| values.map(|update| format!("{session}{update}")));
    pairs.map(String::into_bytes).collect()
}
