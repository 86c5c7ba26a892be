//! Members of presence channels.
use super::*;

#[tokio::test(start_paused = true)]
async fn member_events_are_per_user_not_per_connection() {
    run(pusher_config(), async |harness| {
        let (mut ann, socket_id) = connect(&harness).await;
        let (name, data) = subscribe(&mut ann, &socket_id, "presence-a", Some("ann")).await;
        assert_eq!(name, SUBSCRIBED);
        let hash = json!({ "ann": { "name": "ann" } });
        assert_eq!(data["presence"], json!({ "count": 1, "ids": ["ann"], "hash": hash }));
        let mut bo_clients = Vec::new();
        for _ in 0..2 {
            let (mut bo, socket_id) = connect(&harness).await;
            let (_, data) = subscribe(&mut bo, &socket_id, "presence-a", Some("bo")).await;
            assert_eq!(data["presence"]["ids"], json!(["ann", "bo"]));
            bo_clients.push(bo);
        }
        let (name, data) = next_event(&mut ann).await;
        let bo = json!({ "user_id": "bo", "user_info": { "name": "bo" } });
        assert_eq!((&*name, data), ("pusher_internal:member_added", bo));
        drop(bo_clients);
        let (name, data) = next_event(&mut ann).await;
        assert_eq!((&*name, data), ("pusher_internal:member_removed", json!({ "user_id": "bo" })));
        ann.send(json!({ "event": "pusher:ping" })).await;
        assert_eq!(next_event(&mut ann).await.0, "pusher:pong", "each change was reported once");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn user_info_is_passed_through_verbatim() {
    run(pusher_config(), async |harness| {
        let (mut ann, socket_id) = connect(&harness).await;
        subscribe(&mut ann, &socket_id, "presence-a", Some("ann")).await;
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let member = |id, info: &str| format!(r#"{{"user_id":"{id}","user_info":{info}}}"#);
        let infos = [r#"{"z":1.10,"a":"<b>"}"#, "1e999", r#""\ud800""#, &nested(150)];
        let mut others = Vec::new();
        for (id, info) in infos.into_iter().enumerate() {
            let (mut other, socket_id) = connect(&harness).await;
            subscribe_with(&mut other, &socket_id, "presence-a", Some(member(id, info))).await;
            assert_eq!(ann.message().await["data"], member(id, info));
            others.push(other);
        }
        let (mut deep, socket_id) = connect(&harness).await;
        let member = Some(member(9, &nested(300)));
        let (_, refused) = subscribe_with(&mut deep, &socket_id, "presence-a", member).await;
        assert_eq!(refused["status"], 400, "{refused}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn members_from_before_the_subscription_leave_and_others_join() {
    let mut config = pusher_config();
    config.timeouts.ping_interval = Duration::from_secs(600);
    run(config, async |harness| {
        let (_, mut ann) = harness.handshake_at("/app/key-1", "", "").await;
        let socket_id =
            next_event(&mut ann).await.1["socket_id"].as_str().expect("an id").to_owned();
        let name = "app:presence-a";
        harness.core.add_presence(name, "u-bo", 1, false);
        harness.core.add_presence(name, "u-cleo", 2, false);
        subscribe(&mut ann, &socket_id, "presence-a", Some("ann")).await;
        let mut next_change = async |timeout_secs: u64| {
            let next =
                tokio::time::timeout(Duration::from_secs(timeout_secs), next_event(&mut ann)).await;
            next.ok().map(|(name, data)| format!("{} {}", &name[23..], data["user_id"]))
        };
        harness.core.remove_presence(name, 1);
        assert_eq!(next_change(1).await.as_deref(), Some(r#"removed "bo""#));
        harness.core.remove_presence(name, 2);
        harness.core.add_presence(name, "u-dan", 3, true);
        assert_eq!(next_change(1).await.as_deref(), Some(r#"removed "cleo""#));
        assert_eq!(next_change(1).await.as_deref(), Some(r#"added "dan""#));
        assert_eq!(next_change(100).await, None);
    })
    .await;
}
