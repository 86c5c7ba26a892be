//! Tests of the calls that are made for outbox rows.
use super::*;

/// The methods that rows may call. All others, including future ones, must be refused.
const ALLOWED: [&str; 13] = [
    "publish",
    "broadcast",
    "send",
    "history_remove",
    "subscribe",
    "unsubscribe",
    "disconnect",
    "refresh",
    "revoke_token",
    "invalidate_user_tokens",
    "session_set",
    "session_delete",
    "session_end",
];

#[tokio::test(start_paused = true)]
async fn rows_can_only_send_messages_and_change_user_state() {
    let node = node();
    for name in methods::all().map(|method| method.name).chain(["batch"]) {
        let result = node.api.call_for_row(name, b"{}", "k").await;
        // The allowed methods fail here because their parameters are missing.
        let code = result.expect_err("every method fails without parameters").code();
        let refused = code == ErrorCode::PermissionDenied;
        assert_eq!(refused, !ALLOWED.contains(&name), "{name}: {code:?}");
    }
    assert!(node.take_requests().is_empty());
    assert_eq!(node.drain_state.stage(), DrainStage::Running);
    let row = br#"{"user": "u", "key": "theme", "value": "dark"}"#;
    assert_eq!(node.api.call_for_row("session_set", row, "k").await, Ok(()));
    let unknown = node.api.call_for_row("publsh", b"{}", "k").await.expect_err("no such method");
    assert_eq!(unknown.to_string(), "method not found: publsh");
}
