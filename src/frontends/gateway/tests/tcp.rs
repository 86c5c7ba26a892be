//! Tests with real TCP sockets, shards on their own threads, and a third-party WebSocket client.
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tungstenite::Message;

use super::fake_core::FakeCore;
use super::harness::{NoPeers, config, token};
use crate::socket::Socket;
use crate::{Gateway, Listeners, Routes, Threads, shards};
use orbweb_client::mailbox::EngineSender;

fn exchange(url: &str) -> Vec<Value> {
    let (mut socket, _) = tungstenite::connect(url).expect("a handshake");
    let token = token(&json!({"sub": "u"}));
    let commands = [
        json!({"id": 1, "connect": {"token": token}}),
        json!({"id": 2, "subscribe": {"channel": "chat:x"}}),
    ];
    let mut received = Vec::new();
    let mut receive = |socket: &mut tungstenite::WebSocket<_>| {
        let message: Message = socket.read().expect("a frame");
        let text = message.into_text().expect("text");
        for line in text.lines() {
            received.push(serde_json::from_str(line).expect("JSON"));
        }
        received.len()
    };
    socket.send(Message::text(commands.map(|c| c.to_string()).join("\n"))).expect("an open socket");
    while receive(&mut socket) < 2 {}
    let publish = json!({"id": 3, "publish": {"channel": "chat:x", "data": [1, 2]}});
    socket.send(Message::text(publish.to_string())).expect("an open socket");
    while receive(&mut socket) < 4 {}
    socket.close(None).expect("an open socket");
    while socket.read().is_ok() {}
    received
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_tcp_user_timeout_is_set() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let socket = TcpStream::connect(address).await.expect("a listener");
    let timeout = Duration::from_secs(33);
    socket.set_user_timeout(timeout);
    let set = socket2::SockRef::from(&socket).tcp_user_timeout();
    assert_eq!(set.expect("an open socket"), Some(timeout));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_subscribe_and_publish_over_tcp() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let (senders, receivers) = shards(2);
    let (engine, events) = EngineSender::channel();
    let _fake = FakeCore::spawn(senders, events);
    let mut config = config();
    config.threading.clients_per_shard = 0;

    let gateway = Gateway::start(
        config,
        Listeners { clients: listener, admin: None },
        Routes::default(),
        engine,
        Arc::new(NoPeers),
        receivers,
        Threads::Dedicated,
    )
    .expect("a valid configuration");
    let url = format!("ws://{address}/connection/websocket");
    let clients = [(); 4].map(|()| {
        let url = url.clone();
        tokio::task::spawn_blocking(move || exchange(&url))
    });
    for client in clients {
        let received = client.await.expect("no panic");
        assert!(received[0].get("connect").is_some(), "{received:?}");
        assert!(received.iter().any(|m| m["push"]["pub"]["data"] == json!([1, 2])), "{received:?}");
    }
    let stats = gateway.stats();
    assert_eq!(stats.connections_opened.get(), 4);
    assert!(stats.bytes_out.get() > 0 && stats.deliveries.get() >= 4);
    gateway.stop().await;
    assert_eq!(stats.connections.get(), 0);
}
