//! Tests of the client codec against hand-written JSON.
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use orbweb_protocol::codes::{ErrorCode, UnsubscribeCode};
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, StreamEpoch};
use orbweb_protocol::message::{ClientInfo, Message, Publication};

use super::*;

fn position(offset: u64) -> Position {
    let epoch = Epoch { term: 3, owner: Incarnation(9) };
    Position { epoch: StreamEpoch { epoch, index: 4 }, offset }
}

fn message(data: &'static str) -> Arc<Message> {
    Arc::new(Message { data: Bytes::from_static(data.as_bytes()), ..Message::default() })
}

fn reply(id: u32, reply: &ClientReply<'_>) -> Value {
    let mut frame = Vec::new();
    Format::Json.reply(&mut frame, id, reply);
    serde_json::from_slice(&frame).expect("valid JSON")
}

fn push(push: &Push<'_>) -> Value {
    let mut frame = Vec::new();
    Format::Json.push(&mut frame, push);
    assert!(!frame.contains(&b'\n'), "a line feed inside a message");
    serde_json::from_slice(&frame).expect("valid JSON")
}

#[test]
fn a_frame_can_contain_many_commands() {
    let frame = "{\"id\":1,\"publish\":{\"channel\":\"a\",\"data\":{\"x\": 1}}}\n{} {\"id\":2,\"ping\":{}}{\"send\":{\"data\":1}}\n";
    let methods: Vec<_> =
        json_commands(frame).map(|c| c.expect("valid")).map(|c| (c.id, c.method())).collect();
    match &methods[..] {
        [
            (1, Method::Publish(publish)),
            (0, Method::Empty),
            (2, Method::Ping),
            (0, Method::Send(_)),
        ] => {
            assert_eq!(publish.channel, "a");
            let data = publish.data.expect("a payload").to_internal();
            assert_eq!(data.expect("within the limits"), "{\"x\": 1}");
        }
        other => panic!("read as {other:?}"),
    }
}

#[test]
fn a_malformed_command_is_reported_by_id_and_the_next_one_is_parsed() {
    for (broken, id) in [
        ("{", 0),
        ("[\"x\"]", 0),
        ("{\"id\":-1}", 0),
        ("{\"id\":4294967296}", 0),
        ("\"a\"", 0),
        ("x", 0),
        ("{\"id\":5,\"ping\":[1,}", 5),
        ("{\"ping\":{\"id\":6,\"a\":nope},\"id\" : 5}", 5),
        ("{\"id\":5,\"publish\":{\"data\":\"no end}}", 5),
        ("{\"id\":5,\"publish\":{\"data\":\n\n[NaN]}}", 5),
    ] {
        let frame = format!("{{\"id\":1}}\n{broken}\n{{\"id\":2}}\n\n{{\"id\":3}}\n");
        let ids: Vec<_> =
            json_commands(&frame).map(|c| c.map(|c| c.id).map_err(|c| c.id)).collect();
        assert_eq!(ids, [Ok(1), Err(id), Ok(2), Ok(3)], "{broken:?}");
    }
}

proptest::proptest! {
    #[test]
    fn every_frame_is_read_to_its_end(parts in proptest::collection::vec(0..14_usize, 0..40)) {
        let fragments =
            ["{", "}", "[", "]", "\"", "\\", "\n", ":", ",", " ", "\"id\":7", "NaN", "é", "{\"id\":1}"];
        let frame: String = parts.iter().map(|part| fragments[*part]).collect();
        let mut commands = json_commands(&frame);
        let mut last = 0;
        while let Some(command) = commands.next() {
            let index = commands.byte_offset();
            proptest::prop_assert!(index > last, "{command:?} consumed nothing of {frame:?}");
            last = index;
        }
        proptest::prop_assert!(frame[commands.byte_offset()..].trim().is_empty());
    }
}

#[test]
fn connect_carries_positions_and_unknown_fields_are_skipped() {
    let frame = r##"{"id":1,"connect":{"token":"t\u0041","name":"js","headers":{"a":"b"},"flag":3,
        "subs":{"#a":{"recover":true,"epoch":"e","offset":7}}}}"##;
    let command = json_commands(frame).next().expect("one").expect("valid");
    let Method::Connect(connect) = command.method() else { panic!("not a connect") };
    assert_eq!((connect.token.as_ref(), connect.name.as_ref()), ("tA", "js"));
    let sub = &connect.subs["#a"];
    assert!(sub.recover);
    assert_eq!((sub.epoch.as_ref(), sub.offset), ("e", 7));
}

#[test]
fn replies_omit_empty_fields() {
    assert_eq!(
        reply(4, &ClientReply::Error(ErrorCode::PermissionDenied)),
        json!({"id":4,"error":{"code":103,"message":"permission denied"}})
    );
    assert_eq!(
        reply(5, &ClientReply::Error(ErrorCode::Internal)),
        json!({"id":5,"error":{"code":100,"message":"internal server error","temporary":true}})
    );
    let backend_error =
        ClientReply::BackendError { code: 403, message: "no \"way\"", temporary: true };
    assert_eq!(
        reply(5, &backend_error),
        json!({"id":5,"error":{"code":403,"message":"no \"way\"","temporary":true}})
    );
    let backend_error = ClientReply::BackendError { code: 403, message: "", temporary: false };
    assert_eq!(reply(5, &backend_error), json!({"id":5,"error":{"code":403,"message":""}}));
    assert_eq!(
        reply(6, &ClientReply::Subscribe(SubscribeResult::default())),
        json!({"id":6,"subscribe":{}})
    );
    assert_eq!(reply(7, &ClientReply::Publish), json!({"id":7,"publish":{}}));
    assert_eq!(
        reply(8, &ClientReply::PresenceStats { clients: 0, users: 0 }),
        json!({"id":8,"presence_stats":{"num_clients":0,"num_users":0}})
    );
}

#[test]
fn a_recovered_subscription() {
    let publication = Publication { epoch: position(0).epoch, offset: 8, message: message("{}") };
    let result = SubscribeResult {
        position: Some(position(7)),
        was_recovering: true,
        recovered: true,
        publications: &[publication],
        data: br#"{"a":1}"#,
        ttl: None,
        delta: false,
    };
    assert_eq!(
        reply(3, &ClientReply::Subscribe(result)),
        json!({"id":3,"subscribe":{"recoverable":true,"positioned":true,
            "epoch":"3.4.00000000000000000000000000000009","offset":7,
            "publications":[{"data":{},"offset":8}],"recovered":true,"was_recovering":true,
            "data":{"a":1}}})
    );
}

#[test]
fn connect_reply() {
    let subs =
        vec![("#a\"", SubscribeResult { position: Some(position(0)), ..Default::default() })];
    let result = ConnectResult {
        client: ClientId(1),
        version: "0.1.0",
        ttl: Some(60),
        data: b"{\n\"a\":1}",
        subs,
        ping: 25,
        pong: true,
        session: ClientId(2),
        node: "n1",
        time_ms: 5,
    };
    assert_eq!(
        reply(1, &ClientReply::Connect(result)),
        json!({"id":1,"connect":{"client":"00000000000000000000000000000001","version":"0.1.0",
            "expires":true,"ttl":60,"data":{"a":1},
            "subs":{"#a\"":{"recoverable":true,"positioned":true,"epoch":"3.4.00000000000000000000000000000009"}},
            "ping":25,"pong":true,"session":"00000000000000000000000000000002","node":"n1","time":5}})
    );
}

#[test]
fn publications_carry_their_payload_verbatim_but_on_one_line() {
    let info = ClientInfo {
        user: "u\"1".into(),
        client: ClientId(1),
        conn_info: Bytes::from_static(b"{\"n\":1}"),
        chan_info: Bytes::new(),
    };
    let message = Message {
        data: Bytes::from_static(b"{\"a\":\r\n 1.0}"),
        info: Some(info),
        tags: [("k".to_owned(), String::new())].into(),
        time_ms: 9,
    };
    let fields = PublicationFields {
        message: &message,
        offset: 8,
        epoch: Some(position(0).epoch),
        content: Content::Full,
    };
    assert_eq!(
        push(&Push::Publication { channel: "c", publication: fields }),
        json!({"push":{"channel":"c","pub":{"data":{"a":1.0},
            "info":{"user":"u\"1","client":"00000000000000000000000000000001","conn_info":{"n":1}},
            "offset":8,"tags":{"k":""},"time":9,"epoch":"3.4.00000000000000000000000000000009"}}})
    );
}

#[test]
fn other_pushes() {
    assert_eq!(
        push(&Push::Unsubscribe { channel: "c", reason: UnsubscribeCode::InsufficientState }),
        json!({"push":{"channel":"c","unsubscribe":{"code":2500,"reason":"insufficient state"}}})
    );
    let info = ClientInfo {
        user: "u".into(),
        client: ClientId(1),
        conn_info: Bytes::new(),
        chan_info: Bytes::new(),
    };
    assert_eq!(
        push(&Push::Join { channel: "c", info: &info }),
        json!({"push":{"channel":"c","join":{"info":
            {"user":"u","client":"00000000000000000000000000000001"}}}})
    );
}

#[test]
fn messages_of_a_frame_are_joined_by_line_feeds() {
    let mut frame = Vec::new();
    Format::Json.reply(&mut frame, 1, &ClientReply::Publish);
    Format::Json.reply(&mut frame, 2, &ClientReply::Ping);
    assert_eq!(frame, b"{\"id\":1,\"publish\":{}}\n{\"id\":2,\"ping\":{}}");
}

#[test]
fn large_replies_share_their_suffix() {
    let info = ClientInfo {
        user: "u".into(),
        client: ClientId(1),
        conn_info: Bytes::new(),
        chan_info: Bytes::new(),
    };
    let publication =
        Publication { epoch: position(0).epoch, offset: 7, message: message("{\"x\":1}") };
    let presence = Format::Json.presence_suffix(&[info]);
    let history = Format::Json.history_suffix(&[publication]);
    let mut frame = Vec::new();
    for id in [4, 5] {
        Format::Json.write_presence_prefix(&mut frame, id, presence.len());
        frame.extend_from_slice(&presence);
        Format::Json.write_history_prefix(&mut frame, id, position(9), history.len());
        frame.extend_from_slice(&history);
    }
    let messages: Vec<Value> = frame
        .split(|&byte| byte == b'\n')
        .map(|message| serde_json::from_slice(message).expect("valid JSON"))
        .collect();
    let client = "00000000000000000000000000000001";
    let clients = json!({client: {"user":"u","client":client}});
    let epoch = position(0).epoch.to_string();
    let presence = |id: u32| json!({"id":id,"presence":{"presence":clients}});
    let history = |id: u32| {
        json!({"id":id,"history":{
            "publications":[{"data":{"x":1},"offset":7}],"epoch":epoch,"offset":9}})
    };
    assert_eq!(messages, [presence(4), history(4), presence(5), history(5)]);
}
