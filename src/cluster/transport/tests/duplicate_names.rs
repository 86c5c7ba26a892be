//! Two nodes with the same name: the one that still responds keeps it.
use super::*;
use tokio::time::Instant;

/// Asserts that the new node's error is fatal and contains both addresses.
fn assert_fatal_with_both_addresses(reason: &Refusal, fatal: bool, older: &Node, newer: &Node) {
    let text = reason.to_string();
    assert!(fatal, "not fatal: {text}");
    assert!(text.contains(&older.address.to_string()), "{text}");
    assert!(text.contains(&newer.address.to_string()), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_new_node_is_refused_while_the_older_one_responds() {
    let secret = Secret::generate();
    for peer in ["a", "z"] {
        let [older, mut peer] = mesh(["x", peer], &secret).await;
        let mut newer = node("x", &secret);
        newer.dial(&peer);
        let (reason, fatal) = newer.wait_for_refusal().await;
        assert_fatal_with_both_addresses(&reason, fatal, &older, &newer);
        assert_eq!(peer.linked(), vec![older.id.clone()]);
        peer.assert_no_events().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_is_refused_by_the_older_one_with_its_name() {
    let secret = Secret::generate();
    let [mut older, mut peer] = mesh(["x", "a"], &secret).await;
    let mut newer = node("x", &secret);
    newer.dial(&older);
    let (reason, fatal) = newer.wait_for_refusal().await;
    assert_fatal_with_both_addresses(&reason, fatal, &older, &newer);
    tokio::join!(older.assert_no_events(), peer.assert_no_events());
}

#[tokio::test(start_paused = true)]
async fn the_older_node_keeps_its_name_if_it_dials_the_new_one() {
    let secret = Secret::generate();
    let [mut older, _peer] = mesh(["x", "a"], &secret).await;
    let mut newer = node("x", &secret);
    older.dial(&newer);
    let (reason, fatal) = newer.wait_for_refusal().await;
    assert_fatal_with_both_addresses(&reason, fatal, &older, &newer);
    let fatal_to_older =
        timeout(OBSERVATION_PERIOD, older.wait_for_refusal()).await.is_ok_and(|(_, fatal)| fatal);
    assert!(!fatal_to_older);
}

#[tokio::test(start_paused = true)]
async fn a_new_node_replaces_an_unresponsive_older_one() {
    let secret = Secret::generate();
    for peer in ["a", "z"] {
        let [older, mut peer] = mesh(["x", peer], &secret).await;
        older.socket.disconnect();
        let started = Instant::now();
        let mut newer = node("x", &secret);
        newer.dial(&peer);
        let reason = peer.wait_for_down(&older.id).await;
        peer.wait_for_up(&newer.id).await;
        newer.wait_for_up(&peer.id).await;
        assert_eq!(peer.linked(), vec![newer.id.clone()]);
        let took = started.elapsed();
        assert!(
            took < Duration::from_millis(950),
            "{took:?}, which an idle timeout takes: {reason}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_full_event_queue_keeps_its_name() {
    let secret = Secret::generate();
    let mut builder = NodeBuilder::new("x", &secret);
    builder.event_capacity = 1;
    let (mut older, mut peer) = (builder.start(), node("a", &secret));
    link(&mut older, &mut peer).await;
    for n in 0..10_000 {
        assert_eq!(peer.send(&older, Lane::Control, &numbered(n)), SendOutcome::Queued);
    }
    let mut newer = node("x", &secret);
    newer.dial(&peer);
    let (reason, fatal) = newer.wait_for_refusal().await;
    assert_fatal_with_both_addresses(&reason, fatal, &older, &newer);
}
