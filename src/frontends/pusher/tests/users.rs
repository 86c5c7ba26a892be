//! A client that signs in gets its user's session, or no confirmation.
use super::*;

/// Sends the sign-in of user 7, and the subscription to its channel behind it.
async fn start_sign_in(harness: &Harness) -> Client {
    let (mut client, socket_id) = connect(harness).await;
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
