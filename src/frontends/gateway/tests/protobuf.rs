//! Clients that use Protobuf, over WebSocket and over HTTP.
use serde_json::json;

use super::harness::{Client, Harness, Received, config, run, token};
use orbweb_centrifuge::message_len;
use orbweb_config::size::ByteSize;

/// Encodes a length-delimited Protobuf field.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &length_prefixed(bytes)].concat()
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    let length = match u8::try_from(bytes.len()) {
        Ok(short @ ..0x80) => vec![short],
        _ => {
            vec![bytes.len() as u8 | 0x80, u8::try_from(bytes.len() >> 7).expect("a short message")]
        }
    };
    [&length[..], bytes].concat()
}

/// Encodes a length-prefixed command with this ID.
fn command(id: u8, method: u8, request: &[u8]) -> Vec<u8> {
    length_prefixed(&[&[8, id][..], &field(method, request)].concat())
}

fn connect() -> Vec<u8> {
    command(1, 4, &field(1, token(&json!({"sub": "u"})).as_bytes()))
}

fn subscribe(id: u8) -> Vec<u8> {
    command(id, 5, &field(1, b"chat:x"))
}

/// The push of a publication.
fn publication(data: &[u8], offset: u8) -> Vec<u8> {
    let publication = [field(4, data), vec![6 << 3, offset]].concat();
    length_prefixed(&field(4, &[field(2, b"chat:x"), field(4, &publication)].concat()))
}

async fn binary(client: &mut Client) -> Vec<u8> {
    match client.read().await {
        Received::Binary(frame) => frame,
        other => panic!("expected a binary frame, got {other:?}"),
    }
}

/// Finds the string field with this number and length in a message.
fn string_field(message: &[u8], number: u8, length: u8) -> &str {
    let start = [number << 3 | 2, length];
    let index = message.windows(2).position(|tag| tag == start).expect("the field");
    std::str::from_utf8(&message[index + 2..][..usize::from(length)]).expect("UTF-8")
}

#[tokio::test(start_paused = true)]
async fn protobuf_over_websocket_works_alongside_json() {
    run(config(), async |harness| {
        let mut json_client = harness.connect("v").await;
        json_client.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        let protocol = "Sec-WebSocket-Protocol: centrifuge-protobuf\r\n";
        let (head, mut client) = harness.handshake("", protocol).await;
        assert!(head.contains("sec-websocket-protocol: centrifuge-protobuf\r\n"), "{head}");
        // The subscribe waits for the connect reply.
        client.send_frame(0x82, &[connect(), subscribe(10)].concat()).await;
        let connected = binary(&mut client).await;
        assert_eq!((message_len(&connected), &connected[2..4]), (connected.len(), &[8, 1][..]));
        let subscribed = binary(&mut client).await;
        assert_eq!(subscribed[1..3], [8, 10]);
        harness.core.publish("chat:x", "[1]", true);
        assert_eq!(binary(&mut client).await, publication(b"[1]", 1));
        assert_eq!(json_client.message().await["push"]["pub"]["data"], json!([1]));
        assert_eq!(binary(&mut client).await, [0], "a ping");
        client.send_frame(0x82, &[0]).await;
        client.send_text("{}").await;
        assert_eq!(client.closed().await, 3506);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_size_limit_applies_to_an_rpc_with_a_binary_payload() {
    let mut config = config();
    config.client_limits.message_max = ByteSize(1 << 10);
    run(config, async |harness| {
        let protocol = "Sec-WebSocket-Protocol: centrifuge-protobuf\r\n";
        let (_, mut client) = harness.handshake("", protocol).await;
        client.send_frame(0x82, &connect()).await;
        binary(&mut client).await;
        let rpc = [field(1, &[0xff; 2_000]), field(2, b"price")].concat();
        client.send_frame(0x82, &command(2, 13, &rpc)).await;
        let reply = binary(&mut client).await;
        assert!(reply.windows(2).any(|code| code == [8, 106]), "{reply:?}");
    })
    .await;
}

async fn post(harness: &Harness, path: &str, body: &[u8]) -> (String, Client) {
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: a.org\r\nContent-Length: {length}\r\n\
         Content-Type: application/octet-stream\r\n\r\n"
    );
    harness.http_request(&[head.as_bytes(), body].concat()).await
}

#[tokio::test(start_paused = true)]
async fn protobuf_over_http() {
    run(config(), async |harness| {
        let (head, mut client) = post(&harness, "/connection/http_stream", &connect()).await;
        assert!(head.contains("content-type: application/octet-stream\r\n"), "{head}");
        let connected = client.protobuf_message().await;
        let (node, session) = (string_field(&connected, 10, 68), string_field(&connected, 9, 32));
        let fields =
            [field(1, node.as_bytes()), field(2, session.as_bytes()), field(3, &subscribe(2))];
        let (head, _) = post(&harness, "/emulation", &fields.concat()).await;
        assert!(head.starts_with("HTTP/1.1 204 "), "{head}");
        assert_eq!(client.protobuf_message().await[1..3], [8, 2]);
        harness.core.publish("chat:x", "[1]", true);
        assert_eq!(client.protobuf_message().await, publication(b"[1]", 1));
        assert_eq!(client.protobuf_message().await, [0], "a ping");
        let disconnect = client.protobuf_message().await;
        assert!(disconnect.windows(7).any(|part| part == b"no pong"), "{disconnect:?}");
        assert!(client.read_to_end().await.is_empty());

        let (_, mut client) = post(&harness, "/connection/http_stream", &connect()).await;
        let connected = client.protobuf_message().await;
        let (node, session) = (string_field(&connected, 10, 68), string_field(&connected, 9, 32));
        let address = [field(1, node.as_bytes()), field(2, session.as_bytes())].concat();
        // The commands follow a tag and a four-byte length.
        let long = [&address, &b"\x1a\xc0\xa3\x86\x01"[..], &[7; 2_200_000]].concat();
        assert!(post(&harness, "/emulation", &long).await.0.starts_with("HTTP/1.1 413 "));
        let disconnect = client.protobuf_message().await;
        assert!(disconnect.windows(15).any(|part| part == b"message too big"), "{disconnect:?}");
    })
    .await;
}
