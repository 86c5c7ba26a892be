//! Members of presence channels.
use super::*;

#[tokio::test(start_paused = true)]
async fn members_are_told_of_users_and_not_of_connections() {
    run(served(), async |rig| {
        let (mut ann, socket) = connect(&rig).await;
        let (name, data) = subscribe(&mut ann, &socket, "presence-a", Some("ann")).await;
        assert_eq!(name, SUBSCRIBED);
        let hash = json!({ "ann": { "name": "ann" } });
        assert_eq!(data["presence"], json!({ "count": 1, "ids": ["ann"], "hash": hash }));
        let mut bos = Vec::new();
        for _ in 0..2 {
            let (mut bo, socket) = connect(&rig).await;
            let (_, data) = subscribe(&mut bo, &socket, "presence-a", Some("bo")).await;
            assert_eq!(data["presence"]["ids"], json!(["ann", "bo"]));
            bos.push(bo);
        }
        let (name, data) = event(&mut ann).await;
        let bo = json!({ "user_id": "bo", "user_info": { "name": "bo" } });
        assert_eq!((&*name, data), ("pusher_internal:member_added", bo));
        drop(bos);
        let (name, data) = event(&mut ann).await;
        assert_eq!((&*name, data), ("pusher_internal:member_removed", json!({ "user_id": "bo" })));
        ann.send(json!({ "event": "pusher:ping" })).await;
        assert_eq!(event(&mut ann).await.0, "pusher:pong", "each was told once");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn others_get_the_info_of_a_member_as_the_application_wrote_it() {
    run(served(), async |rig| {
        let (mut ann, socket) = connect(&rig).await;
        subscribe(&mut ann, &socket, "presence-a", Some("ann")).await;
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let member = |id, info: &str| format!(r#"{{"user_id":"{id}","user_info":{info}}}"#);
        let infos = [r#"{"z":1.10,"a":"<b>"}"#, "1e999", r#""\ud800""#, &nested(150)];
        let mut others = Vec::new();
        for (id, info) in infos.into_iter().enumerate() {
            let (mut other, socket) = connect(&rig).await;
            subscribe_with(&mut other, &socket, "presence-a", Some(member(id, info))).await;
            assert_eq!(ann.message().await["data"], member(id, info));
            others.push(other);
        }
        let (mut deep, socket) = connect(&rig).await;
        let member = Some(member(9, &nested(300)));
        let (_, refused) = subscribe_with(&mut deep, &socket, "presence-a", member).await;
        assert_eq!(refused["status"], 400, "{refused}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn members_whom_a_dead_owner_could_not_tell_of_come_and_leave_once() {
    let mut config = served();
    config.times.ping_interval = Duration::from_secs(600);
    run(config, async |rig| {
        let (_, mut ann) = rig.handshake_at("/app/key-1", "", "").await;
        let socket = event(&mut ann).await.1["socket_id"].as_str().expect("an id").to_owned();
        let name = "app:presence-a";
        rig.core.attend(name, "u-bo", 1, false);
        rig.core.attend(name, "u-cleo", 2, false);
        subscribe(&mut ann, &socket, "presence-a", Some("ann")).await;
        let mut told = async |within: u64| {
            let next = tokio::time::timeout(Duration::from_secs(within), event(&mut ann)).await;
            next.ok().map(|(name, data)| format!("{} {}", &name[23..], data["user_id"]))
        };
        rig.core.forget(name, 1);
        assert_eq!(told(10).await.as_deref(), Some(r#"removed "bo""#));
        // The count stays the same.
        rig.core.forget(name, 2);
        rig.core.attend(name, "u-dan", 3, false);
        assert_eq!(told(70).await.as_deref(), Some(r#"removed "cleo""#));
        assert_eq!(told(1).await.as_deref(), Some(r#"added "dan""#));
        assert_eq!(told(100).await, None);
    })
    .await;
}
