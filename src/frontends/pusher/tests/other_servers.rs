//! Frames and settings that Reverb, soketi or webman accept, although Pusher doesn't.
use super::*;

#[tokio::test(start_paused = true)]
async fn a_signature_may_cover_channel_data_but_fits_only_one_channel() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        let member = r#"{"user_id":1}"#;
        for (signed, channel, channel_data, is_valid) in [
            (r#"private-a:{"user_id":1}"#, "private-a", Some(member), true),
            ("private-b", "private-b", Some(member), true),
            ("private-user:1", "private-user:1", None, true),
            ("private-user:1", "private-user", Some("1"), false),
            (r#"private-c:{"user_id":1}"#, r#"private-c:{"user_id":1}"#, None, false),
            ("presence-a", "presence-a", Some(member), false),
        ] {
            let auth = auth_for(&format!("{socket_id}:{signed}"));
            let data = json!({ "channel": channel, "auth": auth, "channel_data": channel_data });
            client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
            assert_eq!(next_event(&mut client).await.0 == SUBSCRIBED, is_valid, "{channel}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_signed_in_user_is_a_member_without_channel_data_and_a_number_stays_a_number() {
    run(pusher_config(), async |harness| {
        let (mut ann, socket_id) = connect(&harness).await;
        assert_eq!(subscribe(&mut ann, &socket_id, "presence-a", None).await.1["status"], 400);
        let user_data = r#"{"id":"7","user_info":{"name":"Ann"}}"#;
        let auth = auth_for(&format!("{socket_id}::user::{user_data}"));
        ann.send(
            json!({ "event": "pusher:signin", "data": { "auth": auth, "user_data": user_data } }),
        )
        .await;
        next_event(&mut ann).await;
        subscribe(&mut ann, &socket_id, "presence-a", None).await;
        let (mut bo, socket_id) = connect(&harness).await;
        let member = Some(r#"{"user_id":8}"#.to_owned());
        let (_, list) = subscribe_with(&mut bo, &socket_id, "presence-a", member).await;
        let hash = json!({ "7": { "name": "Ann" }, "8": {} });
        assert_eq!(list["presence"], json!({ "count": 2, "ids": ["7", 8], "hash": hash }));
        assert_eq!(next_event(&mut ann).await.1, json!({ "user_id": 8, "user_info": {} }));
        bo.send(json!({ "event": "client-a", "channel": "presence-a", "data": {} })).await;
        assert_eq!(ann.message().await["user_id"], 8);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_app_sets_its_path_its_activity_timeout_and_events_in_public_channels() {
    let mut config = pusher_config();
    let app = app_with("secret-1", r#", activity_timeout = "45s", public_client_events = true"#);
    config.dialect_acceptor = Apps::new([app], "/live/").map(|apps| apps as _);
    run(config, async |harness| {
        let mut clients = Vec::new();
        for _ in 0..2 {
            let (_, mut client) = harness.handshake_at("/live/app/key-1", "", "").await;
            assert_eq!(next_event(&mut client).await.1["activity_timeout"], 45);
            client.send(json!({ "event": "pusher:subscribe", "data": { "channel": 1001 } })).await;
            assert_eq!(next_event(&mut client).await.0, SUBSCRIBED);
            clients.push(client);
        }
        clients[0].send(json!({ "event": "client-a", "channel": "1001", "data": "hi" })).await;
        assert_eq!(next_event(&mut clients[1]).await, ("client-a".to_owned(), json!("hi")));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reload_closes_the_clients_of_an_app_that_has_moved_or_is_gone() {
    let mut moved = app();
    moved.user_prefix = "other-".to_owned();
    for (apps, code) in [(Apps::new([moved], ""), 4200), (None, 4009)] {
        run(pusher_config(), async |harness| {
            let (mut client, _) = connect(&harness).await;
            let dialect_acceptor = apps.map(|apps| apps as _);
            harness
                .gateway
                .reload(GatewayConfig { dialect_acceptor, ..pusher_config() })
                .await
                .expect("valid");
            assert_eq!(client.closed().await, code);
        })
        .await;
    }
}
