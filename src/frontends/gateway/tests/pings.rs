//! WebSocket ping frames, for clients without an SDK.
use serde_json::{Value, json};

use super::harness::{Received, config, run, token};

#[tokio::test(start_paused = true)]
async fn clients_without_an_sdk_can_opt_in_to_websocket_ping_frames() {
    run(config(), async |harness| {
        let mut client = harness.open("?cf_ws_frame_ping_pong=true").await;
        let token = token(&json!({"sub": "u"}));
        let reply = client.request(json!({"id": 1, "connect": {"token": token}})).await;
        assert_eq!([&reply["connect"]["ping"], &reply["connect"]["pong"]], [&Value::Null; 2]);
        for _ in 0..3 {
            assert_eq!(client.read().await, Received::Ping);
            client.send_frame(0x8a, b"").await;
        }
        assert_eq!(client.read().await, Received::Ping);
        assert_eq!(client.closed().await, 3012);
    })
    .await;
}
