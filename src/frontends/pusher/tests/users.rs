//! A client that signs in gets its user's session, or no confirmation.
use super::*;

/// Sends the sign-in of user 7, and the subscription to its channel behind it.
async fn start_sign_in(harness: &Harness) -> Client {
    let (client, socket_id) = connect(harness).await;
    let user_data = r#"{"id":"7"}"#;
    let auth = auth_for(&format!("{socket_id}::user::{user_data}"));
    let data = json!({ "auth": auth, "user_data": user_data });
    client.send(json!({ "event": "pusher:signin", "data": data })).await;

    let data = json!({ "channel": "#server-to-user-7" });
    client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
    client
}

#[tokio::test(start_paused = true)]
async fn nothing_is_confirmed_without_the_owner_of_the_user() {
    run(pusher_config(), async |harness| {
        harness.core.stall("#u-7");
        let first = start_sign_in(&harness).await.read().await;
        assert!(matches!(first, Received::Close(3004, _)), "{first:?}");

        harness.core.resume();
        let mut client = start_sign_in(&harness).await;
        assert_eq!(next_event(&mut client).await.0, "pusher:signin_success");
        assert_eq!(next_event(&mut client).await.0, SUBSCRIBED);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_event_waits_until_a_client_has_answered_a_ping() {
    run(GatewayConfig { offline_messages: true, ..pusher_config() }, async |harness| {
        harness.core.publish_tagged("#u-7", "1", "event", "waiting");
        for confirms in [false, true] {
            let mut client = start_sign_in(&harness).await;
            assert_eq!(next_event(&mut client).await.0, "pusher:signin_success");
            while next_event(&mut client).await.0 != "waiting" {}
            if confirms {
                client.send_frame(0x8a, b"").await;
            }

            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(harness.core.received("u-7"), u64::from(confirms));
        }
    })
    .await;
}
