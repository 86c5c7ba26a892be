//! Calls that arrive while a node leaves, and the call that asks it to.
use futures_util::FutureExt as _;

use super::*;

const REMAINS: Remains = Remains { slots_left: 2, connections_left: 1 };

/// Whether the answer to a call closes its connection.
async fn closes(node: &Node, path: &str) -> bool {
    let request = Request::get(path).header("x-api-key", KEY).body(Body::empty());
    let (_, headers, _) = node.send(request.expect("a sound request")).await;
    headers.get(header::CONNECTION).is_some_and(|connection| connection == "close")
}

#[tokio::test(start_paused = true)]
async fn answers_close_their_connections_only_once_the_notice_is_over() {
    let node = node();
    for path in ["/readyz", "/api/status", "/demo", "/"] {
        assert!(!closes(&node, path).await, "{path}");
    }
    node.departure.reach(DepartureStage::Announced);
    assert!(!closes(&node, "/api/status").await);
    node.departure.reach(DepartureStage::Closing);
    for path in ["/readyz", "/api/status", "/demo", "/"] {
        assert!(closes(&node, path).await, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_last_data_is_written_takes_nothing_new() {
    let node = node();
    node.departure.reach(DepartureStage::Closed);
    let (status, _) = node.post("publish", r#"{"channel": "plain", "data": 1}"#).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    let row = node.api.call_for_row("publish", br#"{"channel": "plain", "data": 1}"#, "k").await;
    assert!(row.is_err_and(|error| error.passes()), "its row must stay");
    assert!(node.asked().is_empty());
    assert!(closes(&node, "/healthz").await, "others are answered");
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_asks_a_node_to_leave_is_told_how_that_ended() {
    let node = node();
    let mut caller = std::pin::pin!(node.call("drain", json!({})));
    assert!(caller.as_mut().now_or_never().is_none(), "the node has left already");
    node.departure.asked().await;
    // The node doesn't wait for a caller that waits for it.
    node.departure.calls_answered().await;
    node.departure.reach(DepartureStage::Left(REMAINS));
    assert!(node.departure.callers_told().now_or_never().is_none());
    let told = json!({"slots_left": 2, "connections_left": 1});
    assert_eq!(caller.await, json!({ "result": told }));
    node.departure.callers_told().await;
    assert_eq!(node.call("drain", json!({})).await["result"], told);
}

#[tokio::test(start_paused = true)]
async fn a_node_leaves_though_the_caller_that_asked_it_hangs_up() {
    let node = node();
    assert!(node.call("drain", json!({})).now_or_never().is_none());
    node.departure.asked().await;
    node.departure.calls_answered().await;
    node.departure.callers_told().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_waits_for_calls_that_have_arrived() {
    let node = node();
    let mut call = std::pin::pin!(node.call("publish", json!({"channel": "plain", "data": 1})));
    assert!(call.as_mut().now_or_never().is_none(), "the cores haven't had their turn");
    assert!(node.departure.calls_answered().now_or_never().is_none());
    call.await;
    assert!(node.departure.calls_answered().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_request_to_leave_needs_a_key_and_takes_no_fields() {
    let node = node();
    assert_eq!(node.refused("drain", json!({"nodes": "all"})).await.0, 107);
    let keyless = Request::post("/api/drain").body(Body::empty()).expect("a sound request");
    assert_eq!(node.send(keyless).await.0, StatusCode::UNAUTHORIZED);
    assert_eq!(node.get("/api/drain").await.0, StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(node.departure.stage(), DepartureStage::Stays);
}

#[test]
fn a_departure_never_goes_back() {
    let departure = Departure::default();
    departure.reach(DepartureStage::Left(REMAINS));
    departure.reach(DepartureStage::Asked);
    assert_eq!(departure.stage(), DepartureStage::Left(REMAINS));
}

#[tokio::test(start_paused = true)]
async fn the_first_page_leads_to_the_rest() {
    let (status, text) = node().get("/").await;
    assert_eq!(status, StatusCode::OK);
    for place in ["/connection/websocket", "/api/", "/demo", "docs/"] {
        assert!(text.contains(place), "{text}");
    }
    let mut config = config();
    (config.dev, config.admin_listen) = (false, Some(([10, 0, 0, 1], 9000).into()));
    let text = welcome::text(&config);
    assert!(
        !text.contains("/demo") && !text.contains("/api") && !text.contains("10.0.0.1"),
        "{text}"
    );
}
