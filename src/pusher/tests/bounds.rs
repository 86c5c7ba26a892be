//! Clients of Pusher have the limits of all others, and those of their app.
use futures_util::future::join_all;

use super::*;
use crate::gateway::tests::fake::PRESENT_INFO_BYTES;
use crate::memory::{Memory, MemoryPart};

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_closes_them_in_portions() {
    run(served(), async |rig| {
        let mut clients = Vec::new();
        for _ in 0..32 {
            clients.push(connect(&rig).await.0);
        }
        let began = tokio::time::Instant::now();
        let ends = clients.iter_mut().map(async |client| {
            assert_eq!(client.closed().await, 4200);
            began.elapsed().as_secs()
        });
        let (ends, _) = tokio::join!(join_all(ends), rig.gateway.drain(Duration::from_secs(4)));
        for second in 0..4 {
            let closed = ends.iter().filter(|end| **end == second).count();
            assert!((4..=12).contains(&closed), "{ends:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn one_that_reads_nothing_is_closed_and_comes_back() {
    run(served(), async |rig| {
        let (mut client, socket) = connect(&rig).await;
        subscribe(&mut client, &socket, "news", None).await;
        let long = format!("\"{}\"", "x".repeat(50_000)).leak();
        for _ in 0..40 {
            rig.core.publish("app:news", long, false);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // After a code below 4000, pusher-js connects again.
        assert_eq!(client.closed().await, 3008);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_namespace_limits_their_events() {
    let mut config = served();
    config.channels.namespaces.get_mut("app").expect("a namespace").publications_per_second = 1;
    run(config, async |rig| {
        let (mut client, socket) = connect(&rig).await;
        subscribe(&mut client, &socket, "private-a", None).await;
        for _ in 0..10 {
            client.send(json!({ "event": "client-a", "channel": "private-a", "data": 1 })).await;
        }
        let (name, data) = event(&mut client).await;
        assert_eq!((&*name, &data["code"]), ("pusher:error", &json!(4301)));
        assert!(data["message"].to_string().contains("publications_per_second"), "{data}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lists_of_members_count_as_memory_until_nobody_needs_them() {
    let (mut config, memory) = (served(), Memory::new(64 << 20));
    config.memory = memory.clone();
    run(config, async |rig| {
        let (mut ann, socket) = connect(&rig).await;
        subscribe(&mut ann, &socket, "presence-a", Some("ann")).await;
        // Clients of other nodes, of which this one has nothing but the list.
        for id in 0..100 {
            rig.core.attend("app:presence-a", &format!("u-{id}"), id, true);
            assert_eq!(event(&mut ann).await.0, "pusher_internal:member_added");
        }
        let used = memory.used_by(MemoryPart::Clients);
        assert!(used > 100 * PRESENT_INFO_BYTES as u64, "{used}");
        drop(ann);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let left = memory.used_by(MemoryPart::Clients);
        assert!(left < used / 4, "{left} of {used}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_app_that_is_full_takes_nothing_from_others() {
    let (mut config, mut small, mut other) = (served(), app(), app());
    (small.connections_max, other.connections_max, other.key) = (2, 1, "key-2".to_owned());
    config.reception = Apps::new([small, other].into_iter()).map(|apps| apps as _);
    run(config, async |rig| {
        let (first, _second) = (connect(&rig).await, connect(&rig).await);
        let (_, mut third) = rig.handshake_at("/app/key-1", "", "").await;
        let (name, data) = event(&mut third).await;
        assert_eq!((&*name, &data["code"]), ("pusher:error", &json!(4004)));
        assert!(data["message"].to_string().contains("connections_max"), "{data}");
        let (_, mut other) = rig.handshake_at("/app/key-2", "", "").await;
        assert_eq!(event(&mut other).await.0, "pusher:connection_established");
        drop(first);
        tokio::time::sleep(Duration::from_millis(1)).await;
        connect(&rig).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn members_have_the_limits_of_their_user() {
    let mut config = served();
    config.quotas.user.connections_max = 1;
    run(config, async |rig| {
        let (mut first, socket) = connect(&rig).await;
        for channel in ["presence-a", "presence-b"] {
            assert_eq!(subscribe(&mut first, &socket, channel, Some("ann")).await.0, SUBSCRIBED);
        }
        let (mut second, socket) = connect(&rig).await;
        let (_, refused) = subscribe(&mut second, &socket, "presence-a", Some("ann")).await;
        assert_eq!(refused["code"], 4004);
        let (mut bo, socket) = connect(&rig).await;
        assert_eq!(subscribe(&mut bo, &socket, "presence-a", Some("bo")).await.0, SUBSCRIBED);
    })
    .await;
}
