//! Tests of the `drain` method, and of calls that arrive during a drain.
use futures_util::FutureExt as _;

use super::*;

const OUTCOME: DrainOutcome = DrainOutcome { slots_left: 2, connections_left: 1 };

/// Whether the response to a call closes its connection.
async fn closes(node: &Node, path: &str) -> bool {
    let request = Request::get(path).header("x-api-key", KEY).body(Body::empty());
    let (_, headers, _) = node.send(request.expect("a valid request")).await;
    headers.get(header::CONNECTION).is_some_and(|connection| connection == "close")
}

#[tokio::test(start_paused = true)]
async fn responses_close_their_connections_only_from_the_closing_stage() {
    let node = node();
    for path in ["/readyz", "/api/status", "/demo", "/"] {
        assert!(!closes(&node, path).await, "{path}");
    }
    node.drain_state.advance_to(DrainStage::Announced);
    assert!(!closes(&node, "/api/status").await);
    node.drain_state.advance_to(DrainStage::Closing);
    for path in ["/readyz", "/api/status", "/demo", "/"] {
        assert!(closes(&node, path).await, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_node_refuses_new_calls() {
    let node = node();
    node.drain_state.advance_to(DrainStage::Closed);
    let (status, _) = node.post("publish", r#"{"channel": "plain", "data": 1}"#).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    let row = node.api.call_for_row("publish", br#"{"channel": "plain", "data": 1}"#, "k").await;
    assert!(row.is_err_and(|error| error.is_temporary()), "the outbox row must be retried");
    assert!(node.take_requests().is_empty());
    assert!(closes(&node, "/healthz").await, "GET requests are still served");
}

#[tokio::test(start_paused = true)]
async fn the_caller_of_drain_gets_the_outcome() {
    let node = node();
    let mut caller = std::pin::pin!(node.call("drain", json!({})));
    assert!(caller.as_mut().now_or_never().is_none(), "the node has left already");
    node.drain_state.requested().await;
    // The drain doesn't wait for a call that waits for the drain.
    node.drain_state.calls_completed().await;
    node.drain_state.advance_to(DrainStage::Left(OUTCOME));
    assert!(node.drain_state.requesters_notified().now_or_never().is_none());
    let expected = json!({"slots_left": 2, "connections_left": 1});
    assert_eq!(caller.await, json!({ "result": expected }));
    node.drain_state.requesters_notified().await;
    assert_eq!(node.call("drain", json!({})).await["result"], expected);
}

#[tokio::test(start_paused = true)]
async fn a_drain_continues_if_its_caller_disconnects() {
    let node = node();
    assert!(node.call("drain", json!({})).now_or_never().is_none());
    node.drain_state.requested().await;
    node.drain_state.calls_completed().await;
    node.drain_state.requesters_notified().await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_calls_in_flight() {
    let node = node();
    let mut call = std::pin::pin!(node.call("publish", json!({"channel": "plain", "data": 1})));
    assert!(call.as_mut().now_or_never().is_none(), "the state machine hasn't run yet");
    assert!(node.drain_state.calls_completed().now_or_never().is_none());
    call.await;
    assert!(node.drain_state.calls_completed().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn drain_requires_a_key_and_takes_no_parameters() {
    let node = node();
    assert_eq!(node.call_err("drain", json!({"nodes": "all"})).await.0, 107);
    let keyless = Request::post("/api/drain").body(Body::empty()).expect("a valid request");
    assert_eq!(node.send(keyless).await.0, StatusCode::UNAUTHORIZED);
    assert_eq!(node.get("/api/drain").await.0, StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(node.drain_state.stage(), DrainStage::Running);
}

#[test]
fn the_drain_stage_only_advances() {
    let drain_state = DrainState::default();
    drain_state.advance_to(DrainStage::Left(OUTCOME));
    drain_state.advance_to(DrainStage::Requested);
    assert_eq!(drain_state.stage(), DrainStage::Left(OUTCOME));
}

#[tokio::test(start_paused = true)]
async fn the_welcome_page_lists_the_endpoints() {
    let (status, text) = node().get("/").await;
    assert_eq!(status, StatusCode::OK);
    for path in ["/connection/websocket", "/api/", "/demo", "docs/"] {
        assert!(text.contains(path), "{text}");
    }
    let mut config = config();
    (config.dev, config.admin_listen) = (false, Some(([10, 0, 0, 1], 9000).into()));
    let text = welcome::text(&config);
    assert!(
        !text.contains("/demo") && !text.contains("/api") && !text.contains("10.0.0.1"),
        "{text}"
    );
}
