//! Pusher clients are subject to the limits of all clients, and to those of their app.
use futures_util::future::join_all;

use super::fake_core::PRESENCE_INFO_BYTES;
use super::*;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

#[tokio::test(start_paused = true)]
async fn a_draining_node_closes_clients_in_batches() {
    run(pusher_config(), async |harness| {
        let mut clients = Vec::new();
        for _ in 0..32 {
            clients.push(connect(&harness).await.0);
        }
        let started = tokio::time::Instant::now();
        let close_times = clients.iter_mut().map(async |client| {
            assert_eq!(client.closed().await, 4200);
            started.elapsed().as_secs()
        });
        let (close_times, _) =
            tokio::join!(join_all(close_times), harness.gateway.drain(Duration::from_secs(4)));
        for second in 0..4 {
            let closed = close_times.iter().filter(|time| **time == second).count();
            assert!((4..=12).contains(&closed), "{close_times:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_is_closed_with_a_reconnect_code() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        subscribe(&mut client, &socket_id, "news", None).await;
        let long = format!("\"{}\"", "x".repeat(50_000)).leak();
        for _ in 0..40 {
            harness.core.publish("app:news", long, false);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // After a code below 4000, pusher-js reconnects.
        assert_eq!(client.closed().await, 3008);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_namespace_rate_limits_client_events() {
    let mut config = pusher_config();
    config.channels.namespaces.get_mut("app").expect("a namespace").publications_per_second = 1;
    run(config, async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        subscribe(&mut client, &socket_id, "private-a", None).await;
        for _ in 0..10 {
            client.send(json!({ "event": "client-a", "channel": "private-a", "data": 1 })).await;
        }
        let (name, data) = next_event(&mut client).await;
        assert_eq!((&*name, &data["code"]), ("pusher:error", &json!(4301)));
        assert!(data["message"].to_string().contains("publications_per_second"), "{data}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_namespace_rate_delays_subscriptions_and_refuses_none() {
    let mut config = pusher_config();
    config.channels.namespaces.get_mut("app").expect("a namespace").commands_per_second = 1;
    run(config, async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        let started = tokio::time::Instant::now();
        for channel in ["a", "b", "c", "presence-d"] {
            assert_eq!(
                subscribe(&mut client, &socket_id, channel, Some("ann")).await.0,
                SUBSCRIBED
            );
        }
        assert!(started.elapsed() >= Duration::from_secs(1), "the burst allows only two");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn member_lists_count_as_memory_until_the_last_subscriber_leaves() {
    let (mut config, memory) = (pusher_config(), MemoryBudget::new(64 << 20));
    config.memory = memory.clone();
    run(config, async |harness| {
        let (mut ann, socket_id) = connect(&harness).await;
        subscribe(&mut ann, &socket_id, "presence-a", Some("ann")).await;
        // These clients are on other nodes. This node stores only their entries in the member list.
        for id in 0..100 {
            harness.core.add_presence("app:presence-a", &format!("u-{id}"), id, true);
            assert_eq!(next_event(&mut ann).await.0, "pusher_internal:member_added");
        }
        let used = memory.used_by(MemoryCategory::Clients);
        assert!(used > 100 * PRESENCE_INFO_BYTES as u64, "{used}");
        drop(ann);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let remaining = memory.used_by(MemoryCategory::Clients);
        assert!(remaining < used / 4, "{remaining} of {used}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_app_at_its_connection_limit_does_not_affect_other_apps() {
    let (mut config, mut small, mut other) = (pusher_config(), app(), app());
    (small.connections_max, other.connections_max, other.key) = (2, 1, "key-2".to_owned());
    config.dialect_acceptor = Apps::new([small, other], "").map(|apps| apps as _);
    run(config, async |harness| {
        let (first, _second) = (connect(&harness).await, connect(&harness).await);
        let (_, mut third) = harness.handshake_at("/app/key-1", "", "").await;
        let (name, data) = next_event(&mut third).await;
        assert_eq!((&*name, &data["code"]), ("pusher:error", &json!(4004)));
        assert!(data["message"].to_string().contains("connections_max"), "{data}");
        let (_, mut other) = harness.handshake_at("/app/key-2", "", "").await;
        assert_eq!(next_event(&mut other).await.0, "pusher:connection_established");
        drop(first);
        tokio::time::sleep(Duration::from_millis(1)).await;
        connect(&harness).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn members_are_subject_to_their_users_quota() {
    let mut config = pusher_config();
    config.quotas.user.connections_max = 1;
    run(config, async |harness| {
        let (mut first, socket_id) = connect(&harness).await;
        for channel in ["presence-a", "presence-b"] {
            assert_eq!(subscribe(&mut first, &socket_id, channel, Some("ann")).await.0, SUBSCRIBED);
        }
        let (mut second, socket_id) = connect(&harness).await;
        let (_, refused) = subscribe(&mut second, &socket_id, "presence-a", Some("ann")).await;
        assert_eq!(refused["code"], 4004);
        let (mut bo, socket_id) = connect(&harness).await;
        assert_eq!(subscribe(&mut bo, &socket_id, "presence-a", Some("bo")).await.0, SUBSCRIBED);
    })
    .await;
}
