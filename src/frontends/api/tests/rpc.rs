//! Tests of `rpc`, with a backend on the loopback interface.
use axum::routing::post;

use super::*;
use crate::params::Params;
use orbweb_config::value::{Raw, SettingValue as _};
use orbweb_config::{HookList, HookName};
use orbweb_hooks::{HookStats, Hooks};

/// The backend's response to a call.
async fn respond(request: String) -> String {
    let request: Value = serde_json::from_str(&request).expect("JSON");
    match request["method"].as_str() {
        Some("refuse") => json!({"error": {"code": 404, "message": "no such order"}}),
        Some("close") => json!({"disconnect": {"code": 4001, "reason": "go"}}),
        Some("bytes") => json!({"result": {"b64data": "AP8="}}),
        Some("nonsense") => json!({"result": {"b64data": "%"}}),
        Some("nothing") => json!({"result": []}),
        _ => json!({"result": {"data": request}}),
    }
    .to_string()
}

/// Starts the backend, and returns hooks that use it for `rpc`.
pub(super) fn hooks() -> Hooks {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}/", listener.local_addr().expect("its address"));
    let listener = tokio::net::TcpListener::from_std(listener).expect("a runtime");
    let backend = Router::new().route("/", post(respond));
    tokio::spawn(async move { axum::serve(listener, backend).await });
    let list = format!(r#"[{{ name = "shop", url = "{url}" }}]"#);
    let hooks = HookList::read(Raw::Text(&list)).expect("a hook");
    let mut config = Config { hooks, ..Config::default() };
    config.client.rpc_hook = HookName::read(Raw::Text("shop")).expect("a name");
    Hooks::new(&config, &HookStats::default()).expect("no TLS")
}

#[tokio::test(start_paused = true)]
async fn the_backend_handles_rpc_calls() {
    orbweb_testing::stepped_clock::start();
    let node = node();
    let reply = node.call("rpc", json!({"method": "order", "params": {"id": 7}})).await;
    let request = json!({
        "client": "", "transport": "server_api", "protocol": "json", "encoding": "json", "user": "",
        "method": "order", "data": {"id": 7},
    });
    assert_eq!(reply, json!({"result": {"data": request}}));
    let reply = node.call("rpc", json!({"method": "order", "data": [1]})).await;
    assert_eq!(reply["result"]["data"]["data"], json!([1]), "the parameter name that clients use");
    assert_eq!(node.call("rpc", json!({"method": "bytes"})).await["result"]["data"], "AP8=");
    assert_eq!(node.call("rpc", json!({"method": "nothing"})).await, json!({"result": {}}));
    for (method, code, message) in [
        ("refuse", 404, "no such order"),
        ("close", 4001, "go"),
        ("nonsense", 100, "internal server error"),
    ] {
        let actual = node.call_err("rpc", json!({"method": method})).await;
        assert_eq!(actual, (code, message.to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_backend_there_are_no_methods() {
    let api = node().api.reconfigured(&config(), Hooks::default());
    let call = Params::parse(br#"{"method": "order"}"#).expect("an object");
    let error = api.rpc(call).await.err().expect("no backend is configured");
    assert_eq!(error.code(), ErrorCode::MethodNotFound);
    assert!(error.to_string().contains("`client.rpc_hook` isn't set"), "{error}");
}
