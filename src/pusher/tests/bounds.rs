//! Clients of Pusher have the limits of all others, and those of their app.
use futures_util::future::join_all;

use super::*;
use crate::gateway::tests::fake::PRESENT_INFO_BYTES;
use crate::memory::{Memory, Part};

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
        let used = memory.used_by(Part::Clients);
        assert!(used > 100 * PRESENT_INFO_BYTES as u64, "{used}");
        drop(ann);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let left = memory.used_by(Part::Clients);
        assert!(left < used / 4, "{left} of {used}");
    })
    .await;
}
