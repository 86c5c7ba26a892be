//! Nodes of two releases exchange these requests and replies, so their bytes never change.
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use orbweb_protocol::value::{KeySpace, Layout, ValueVersion};

const GOLDEN: &str = include_str!("../../../../tests/fixtures/golden/redis-remote-6.txt");

/// The encoding of a sample, which must also decode to it. Samples are JSON, because many of their fields are private.
fn golden_line<T: Serialize + DeserializeOwned + Debug>(sample: &Value) -> String {
    let sample: T = serde_json::from_str(&sample.to_string()).unwrap();
    let bytes = encode(&sample);
    let decoded: T = orbweb_protocol::msgpack::decode(&bytes).unwrap();
    assert_eq!(format!("{decoded:?}"), format!("{sample:?}"));
    format!("{bytes:x}\n")
}

#[test]
fn requests_and_replies_match_release_0_5() {
    let key = json!([KeySpace::Database(1), "key"]);
    let script = json!({
        "hash": vec![7; 20], "source": "return 1", "keys": [key], "argv": ["a"], "database": 1,
        "rights": [true, true, false], "may_write": true,
    });
    let call = json!({"args": ["DBSIZE"], "database": 1, "now_ms": 5});
    let step =
        ValueStep::new(ValueKey::new(KeySpace::Database(1), b"key").unwrap(), ValueEdit::Delete);
    let mut step = json!(step);
    step["key"] = key.clone();
    let parts =
        json!([{"Step": step}, {"Command": [call, [key]]}, {"Script": script}, {"Database": call}]);
    let watched = json!([{"key": key, "version": ValueVersion::default()}]);
    let layout = ClusterLayout::new(Layout::new(&["2".to_owned()], &[]).unwrap());
    let requests = [
        json!({"work": {"Script": script}, "watched": watched, "group": 4, "layout": layout}),
        json!({"work": {"Parts": parts}, "watched": []}),
        json!({"work": {"Uploaded": [key]}, "watched": []}),
    ];

    let reply = json!({"Array": [
        {"Status": "OK"}, {"Error": "ERR"}, {"Integer": -1}, {"Bulk": "a"}, {"Verbatim": "b"}, "Nil", "NilArray",
        {"Set": []}, {"Map": []}, {"Push": []}, {"Double": "1.5"}, {"Pairs": []}, {"Encoded": ["c"]},
    ]});
    let message = json!({"space": "Redis", "name": "news", "payload": "hello"});
    let effects =
        json!({"reply": "Nil", "messages": [message], "unknown_command": "x", "written": [key]});
    let replies = [
        json!({"Script": effects}),
        json!({"Parts": [{"Command": [reply, [key]]}, {"Failed": "Nil"}, {"Script": effects}]}),
        json!({"Failed": {"Error": "ERR"}}),
        json!("WatchedKeyChanged"),
        json!("NeedsSource"),
        json!("Declined"),
        json!({"NeedsKeys": [key]}),
        json!({"Stored": [key]}),
    ];

    let mut lines: String = requests.iter().map(golden_line::<RemoteRequest>).collect();
    lines.extend(replies.iter().map(golden_line::<RemoteReply>));
    assert!(lines == GOLDEN, "the bytes have changed:\n{lines}");
}
