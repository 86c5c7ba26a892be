//! Tests of the API's formats, limits and errors, against a scripted state machine.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use bytes::Bytes;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

use super::cluster_query::{ClusterQuery, QueryResponses, QueryTarget};
use super::*;
use orbweb_client::mailbox::{EngineSender, ShardMessage, ShardSender};
use orbweb_client::store::{ClusterConditions, Store};
use orbweb_config::{Channels, Config, Namespace, SecretString};
use orbweb_delivery::event::{Event, Reply, RequestKind, ShardId};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, Slot, StreamEpoch};
use orbweb_protocol::message::{ClientInfo, Message, Publication};
use orbweb_protocol::peer::{self, Attribute, Query, Response};
use orbweb_protocol::status::Serving;
use orbweb_protocol::time;
use orbweb_protocol::user::{Status, UserState};
use orbweb_protocol::value::ClusterLayout;
use orbweb_protocol::version;
use orbweb_runtime::memory::MemoryBudget;

mod admin_page;
mod control;
mod drain;
mod keys;
mod libraries;
mod openapi;
mod outbox;
mod publish;
mod rpc;
mod users;
mod values;

const KEY: &str = "0123456789abcdef";
const STORE_SHARD: ShardId = ShardId(5);
const EPOCH: StreamEpoch =
    StreamEpoch { epoch: Epoch { term: 3, owner: Incarnation(7) }, index: 5 };
const EPOCH_TEXT: &str = "3.5.00000000000000000000000000000007";

fn node_ref(name: &str) -> NodeRef {
    NodeRef { name: name.parse().expect("a name"), incarnation: Incarnation(7) }
}

fn report() -> NodeReport {
    NodeReport {
        quorum: None,
        name: "n1".parse().expect("a name"),
        incarnation: Incarnation(7),
        state: NodeState::Up,
        serving: Serving::Standalone.into(),
        client_url: "http://127.0.0.1:8000".to_owned(),
        link_address: None,
        zone: None,
        impairment: None,
        standby: false,
        witness: false,
        slots_owned: 16384,
        slots_claiming: 0,
        copies: None,
        copies_set: None,
        slots_under_replicated: 0,
        slots_unrepaired: 0,
        slots_astray: 0,
        missing_values: None,
        value_conflicts: None,
        changes_uncommitted: 0,
        links: 0,
        link_versions: BTreeMap::new(),
        connections: 4,
        gatewayworker_clients: None,
        ports: [("redis".to_owned(), 3)].into(),
        users: Some(2),
        subscriptions: None,
        channels: None,
        uptime_s: 60,
        lived_ms: None,
        time_ms: None,
        data_behind_s: None,
        former_name: None,
        memory_bytes: Some(5),
        memory_max_bytes: Some(9),
        commands_per_s: Some(1),
        messages_per_s: Some(2),
        events_noted: Some(1),
        missing: vec!["n3".parse().expect("a name")],
        round_trips_us: [("n2".parse().expect("a name"), 300)].into(),
        version: "0.1.0".to_owned(),
        view_hash: "00000000000000ff".to_owned(),
        checkup: None,
    }
}

/// A fake node context. `reasons` says why the node isn't ready; it is empty if the node is ready.
struct FakeContext {
    reasons: Vec<String>,
    registry: Arc<Registry>,
    drain_state: DrainState,
}

#[async_trait]
impl NodeContext for FakeContext {
    async fn ready(&self) -> Result<(), Vec<String>> {
        if self.reasons.is_empty() { Ok(()) } else { Err(self.reasons.clone()) }
    }

    fn report(&self) -> NodeReport {
        report()
    }

    async fn cluster(&self) -> Vec<NodeReport> {
        vec![report()]
    }

    async fn locate(&self, key: &str) -> KeyPlacement {
        KeyPlacement {
            slot: Slot::for_key(key, 16384),
            owner: Some(node_ref("n1")),
            successors: vec![node_ref("n2")],
        }
    }

    fn metrics(&self) -> Arc<Registry> {
        self.registry.clone()
    }

    async fn query(&self, query: ClusterQuery, _nodes: QueryTarget) -> QueryResponses {
        let response = match query {
            ClusterQuery::Survey => json!({
                "busiest": [{"channel": "chat:a", "per_minute": 9}],
                "rooms": [{"channel": "chat:a", "clients": 3}],
                "histories": [{"channel": "chat:a", "publications": 2, "bytes": 500}],
                "slow_clients": [
                    {"client": "c", "user": "u", "node": "n1", "unread_bytes": 7, "stuck": false}
                ],
                "processes": [{
                    "protocol": "redis", "node": "n1", "address": "unix", "name": "", "library": "",
                    "key": "", "age_s": 1, "commands": 2, "unread_bytes": 0
                }],
                "databases": [{"database": 3, "keys": 2, "bytes": 300}],
                "refusals": [
                    {"cause": "origin", "fault": "it may not", "count": 2, "lately": 1, "detail": "why"}
                ],
            }),
            ClusterQuery::Events => json!([
                {"time_ms": 5, "node": "n1", "alarming": true, "about": "gone", "text": "n2 died."}
            ]),
            ClusterQuery::About { user, .. } => json!({
                "incidents": [{"ms_ago": 5000, "times": 1, "text": format!("refused {user}")}],
                "subscribers": [{"user": "u", "client": "c", "node": "n1"}],
            }),
            ClusterQuery::Ports => json!([{"to": "n2", "address": "127.0.0.1:7402"}]),
            ClusterQuery::Timeline { since_ms } => json!({"node": "n1", "samples": [
                {"time_ms": since_ms, "clients": 4, "messages_per_s": 9, "memory_bytes": 70, "latency_us": 250}
            ]}),
            ClusterQuery::TokenKeys => json!(null),
            ClusterQuery::Leave
            | ClusterQuery::BackupStarted { .. }
            | ClusterQuery::BackupResult { .. }
            | ClusterQuery::RedisClients
            | ClusterQuery::KillScripts
            | ClusterQuery::Recover => {
                json!(true)
            }
            ClusterQuery::Forget { .. } => json!("forgotten"),
            ClusterQuery::GiveUpValues | ClusterQuery::GiveUpOnlyValues => {
                json!({"waiting": 3, "abandoned": 0, "nodes": ["n2"]})
            }
        };
        let responses = vec![("n1".parse().expect("a name"), response.to_string().into())];
        QueryResponses { responses, missing: Vec::new() }
    }

    fn drain_state(&self) -> DrainState {
        self.drain_state.clone()
    }
}

/// A test node: its routes, and the requests that its state machine has received.
struct Node {
    api: Arc<Api>,
    router: Router,
    requests: Arc<Mutex<Vec<(String, RequestKind)>>>,
    drain_state: DrainState,
}

fn config() -> Config {
    let chat = Namespace { allow_publish: false, ..Channels::dev_chat() };
    let mut config = Config { dev: true, ..Config::default() };
    config.api.keys = vec![SecretString::new("fedcba9876543210"), SecretString::new(KEY)].into();
    config.channels.namespaces.insert("chat".to_owned(), chat);
    config.channels.dev = true;
    config.session.offline_messages = true;
    config
}

fn node() -> Node {
    node_with(&config(), Vec::new())
}

fn node_with(config: &Config, reasons: Vec<String>) -> Node {
    let (engine, mut events) = EngineSender::channel();
    let (replies, mailbox) = ShardSender::channel();
    let mut registry = Registry::default();
    let metrics = ApiMetrics::register(&mut registry);
    let drain_state = DrainState::default();
    let registry = Arc::new(registry);
    let context = Arc::new(FakeContext { reasons, registry, drain_state: drain_state.clone() });
    let conditions = Arc::<ClusterConditions>::default();
    conditions.adopt_layout(ClusterLayout::new(config.values.layout()));
    let store = Store::new(
        engine.clone(),
        None,
        conditions,
        STORE_SHARD,
        config.slots,
        config.values.layout(),
    );
    let (store_replies, store_mailbox) = ShardSender::channel();
    tokio::spawn(store.clone().read_replies(store_mailbox));
    let (engine, memory) =
        (EngineAccess { engine, shard: ShardId(4), store }, MemoryBudget::default());
    let api = Api::new(config, engine, rpc::hooks(), context, metrics, memory, time::wall_time);
    let requests = Arc::new(Mutex::new(Vec::new()));
    tokio::spawn(api.read_replies(mailbox));
    let recorded = requests.clone();
    tokio::spawn(async move {
        let mut values = values::FakeStore::default();
        while let Some(event) = events.recv().await {
            let (id, reply) = match event {
                Event::Request(request) => {
                    let reply = values.reply(&request.kind);
                    let reply = reply
                        .unwrap_or_else(|| scripted_reply(request.channel.as_str(), &request.kind));
                    let requests = (request.channel.to_string(), request.kind);
                    recorded.lock().expect("no panic").push(requests);
                    (request.id, reply)
                }
                other => panic!("the API never sends {other:?}"),
            };
            let replies = if id.shard == STORE_SHARD { &store_replies } else { &replies };
            replies.push(ShardMessage::Reply { number: id.number, reply });
        }
    });
    let page = admin::page_router(api.clone());
    let router = admin_router(api.clone()).merge(client_router(api.clone())).merge(page);
    Node { api, router, requests, drain_state }
}

/// The scripted state machine's reply, by channel and request.
fn scripted_reply(channel: &str, kind: &RequestKind) -> Reply {
    let latest = Position { epoch: EPOCH, offset: 8 };
    let alice = ClientInfo {
        user: "alice".into(),
        client: ClientId(1),
        conn_info: r#"{"name":"A"}"#.into(),
        chan_info: Default::default(),
    };
    let read = |response: Response| Reply::Read(response.into());
    match (channel, kind) {
        ("chat:failing", _) => Reply::Failed(ErrorCode::Internal),
        (_, RequestKind::Fanout(_)) => Reply::Published { position: None, copies: 0 },
        (_, RequestKind::Operation(peer::OperationBody::PublishTransient { .. })) => {
            Reply::Published { position: None, copies: 2 }
        }
        (_, RequestKind::Operation(peer::OperationBody::Publish { .. })) => {
            Reply::Published { position: Some(latest), copies: 2 }
        }
        (_, RequestKind::Read(Query::Presence)) => read(Response::Presence(vec![alice])),
        (_, RequestKind::Read(Query::PresenceStats)) => {
            read(Response::PresenceStats { clients: 3, users: 2 })
        }
        (_, RequestKind::Read(Query::History(query))) => {
            let message = Arc::new(Message {
                data: r#"{"t":"hi"}"#.into(),
                info: Some(alice),
                tags: [("k".to_owned(), "v".to_owned())].into(),
                time_ms: 0,
            });
            let all = vec![Publication { epoch: EPOCH, offset: 8, message }];
            let publications = if query.limit > 0 { all } else { Vec::new() };
            read(Response::History { publications, position: latest })
        }
        (
            _,
            RequestKind::Operation(
                peer::OperationBody::User(_) | peer::OperationBody::RemoveHistory,
            ),
        ) => Reply::Changed { copies: 2 },
        (_, RequestKind::AwaitApplied(_)) => Reply::Applied,
        (_, RequestKind::Control(command)) => control::control_reply(command),
        (inbox, RequestKind::Read(Query::User)) if inbox.starts_with('#') => {
            let news = Channel::parse("chat:news").expect("a name");
            read(Response::User(UserState::Subscriptions(vec![news])))
        }
        (_, RequestKind::Read(Query::User)) => {
            read(Response::User(UserState::Status(Status::Offline(5))))
        }
        (_, RequestKind::Read(Query::Undelivered)) => read(Response::Undelivered(2)),
        (_, RequestKind::Read(Query::Attributes(_))) => {
            let attribute = Attribute { key: "k".into(), value: r#"{"n":1}"#.into() };
            read(Response::Attributes(vec![attribute]))
        }
        (_, kind) => panic!("the API never requests {kind:?}"),
    }
}

impl Node {
    async fn send(&self, request: Request) -> (StatusCode, HeaderMap, String) {
        let response = TowerToHyperService::new(self.router.clone()).call(request).await;
        let response = response.expect("routes are infallible");
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("a whole body");
        (parts.status, parts.headers, String::from_utf8(body.to_vec()).expect("text"))
    }

    async fn get(&self, path: &str) -> (StatusCode, String) {
        let request = Request::get(path).header("x-api-key", KEY).body(Body::empty());
        let (status, _, body) = self.send(request.expect("a valid request")).await;
        (status, body)
    }

    async fn post(&self, method: &str, body: impl Into<Body>) -> (StatusCode, Value) {
        let request = Request::post(format!("/api/{method}")).header("x-api-key", KEY);
        let (status, _, body) = self.send(request.body(body.into()).expect("a request")).await;
        (status, serde_json::from_str(&body).expect("JSON"))
    }

    /// Calls a method that must respond with status 200, and returns the reply.
    async fn call(&self, method: &str, body: Value) -> Value {
        let (status, reply) = self.post(method, body.to_string()).await;
        assert_eq!(status, StatusCode::OK, "{reply}");
        reply
    }

    /// Calls a method that must fail, and returns its code and message.
    async fn call_err(&self, method: &str, body: Value) -> (u64, String) {
        let reply = self.call(method, body).await;
        let error = &reply["error"];
        let text = error["message"].as_str().unwrap_or_default().to_owned();
        (error["code"].as_u64().unwrap_or_default(), text)
    }

    fn take_requests(&self) -> Vec<(String, RequestKind)> {
        std::mem::take(&mut *self.requests.lock().expect("no panic"))
    }

    fn published(&self) -> Arc<Message> {
        match self.take_requests().pop() {
            Some((
                _,
                RequestKind::Operation(peer::OperationBody::Publish { message, .. })
                | RequestKind::Fanout(message),
            )) => message,
            other => panic!("expected a publication, got {other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn presence_is_keyed_by_client_id() {
    let node = node();
    let reply = node.call("presence", json!({"channel": "chat:x"})).await;
    let id = "00000000000000000000000000000001";
    let alice = json!({"client": id, "user": "alice", "conn_info": {"name": "A"}});
    assert_eq!(reply, json!({"result": {"presence": {id: alice}}}));
    let reply = node.call("presence_stats", json!({"channel": "chat:x"})).await;
    assert_eq!(reply, json!({"result": {"num_clients": 3, "num_users": 2}}));
    assert_eq!(node.call_err("presence", json!({"channel": "plain"})).await.0, 108);
}

#[tokio::test(start_paused = true)]
async fn history_reads_the_stream() {
    let node = node();
    let reply = node.call("history", json!({"channel": "chat:x", "limit": 10})).await;
    let alice = json!({"client": "00000000000000000000000000000001", "user": "alice", "conn_info": {"name": "A"}});
    let publication = json!({"data": {"t": "hi"}, "offset": 8, "info": alice, "tags": {"k": "v"}});
    let expected = json!({"publications": [publication], "offset": 8, "epoch": EPOCH_TEXT});
    assert_eq!(reply, json!({"result": expected}));
    let reply = node.call("history", json!({"channel": "chat:x"})).await;
    assert_eq!(reply["result"]["publications"], json!([]));
    assert_eq!(node.call_err("history", json!({"channel": "plain"})).await.0, 108);
}

#[tokio::test(start_paused = true)]
async fn history_remove_returns_the_replica_count() {
    let node = node();
    let reply = node.call("history_remove", json!({"channel": "chat:x"})).await;
    assert_eq!(reply, json!({"result": {"copies": 2}}));
    assert_eq!(node.call_err("history_remove", json!({"channel": "plain"})).await.0, 108);
}

#[tokio::test(start_paused = true)]
async fn history_limits_and_positions_are_mapped() {
    let node = node();
    for (limit, expected) in [(-1, HISTORY_MAX), (0, 0), (5, 5), (i64::MAX, HISTORY_MAX)] {
        node.call("history", json!({"channel": "chat:x", "limit": limit})).await;
        let Some((_, RequestKind::Read(Query::History(query)))) = node.take_requests().pop() else {
            panic!("no history")
        };
        assert_eq!((query.limit, query.since), (expected, None));
    }
    let since = |epoch: &str| json!({"channel": "chat:x", "limit": 1, "reverse": true, "since": {"offset": 3, "epoch": epoch}});
    for epoch in [EPOCH_TEXT, ""] {
        node.call("history", since(epoch)).await;
        let Some((_, RequestKind::Read(Query::History(query)))) = node.take_requests().pop() else {
            panic!("no history")
        };
        assert_eq!(query.since, Some(Position { epoch: EPOCH, offset: 3 }));
        assert!(query.reverse);
    }
    assert_eq!(node.call_err("history", since("foreign")).await.0, 112);
}

#[tokio::test(start_paused = true)]
async fn info_lists_nodes() {
    let reply = node().call("info", json!({})).await;
    let id = "00000000000000000000000000000007";
    let n1 = json!({"uid": id, "name": "n1", "version": "0.1.0", "num_clients": 4, "num_users": 2, "num_subs": 5, "uptime": 60});
    assert_eq!(reply, json!({"result": {"nodes": [n1]}}));
}

#[tokio::test(start_paused = true)]
async fn status_and_owner_accept_get_and_post() {
    let node = node();
    let (_, text) = node.get("/api/status").await;
    assert_eq!(
        serde_json::from_str::<Value>(&text).expect("JSON"),
        node.call("status", json!({})).await
    );
    let reply: Value = serde_json::from_str(&text).expect("JSON");
    let status: ClusterStatus = serde_json::from_value(reply["result"].clone()).expect("a status");
    assert_eq!(status.nodes, [report()]);
    let by_post = node.call("owner", json!({"key": "#alice"})).await;
    let (_, text) = node.get("/api/owner?key=alice").await;
    assert_eq!(serde_json::from_str::<Value>(&text).expect("JSON"), by_post);
    assert_eq!(by_post["result"]["slot"], 5808);
    let n1 = json!({"name": "n1", "incarnation": "00000000000000000000000000000007"});
    assert_eq!(by_post["result"]["owner"], n1);
    assert_eq!(node.get("/api/publish").await.0, StatusCode::METHOD_NOT_ALLOWED);
}

#[tokio::test(start_paused = true)]
async fn a_batch_returns_each_result_under_its_method_name() {
    let node = node();
    for parallel in [false, true] {
        let commands = json!([
            {"publish": {"channel": "plain", "data": 1}},
            {"presence_stats": {"channel": "chat:x"}},
            {"publish": {"channel": "nope:x", "data": 1}},
            {"publish": {}, "info": {}},
            {"batch": {"commands": []}},
        ]);
        let reply = node.call("batch", json!({"commands": commands, "parallel": parallel})).await;
        let replies = &reply["replies"];
        assert_eq!(replies[0], json!({"publish": {}}));
        assert_eq!(replies[1], json!({"presence_stats": {"num_clients": 3, "num_users": 2}}));
        let codes = [2, 3, 4].map(|i| replies[i]["error"]["code"].as_u64());
        assert_eq!(codes, [Some(102), Some(107), Some(104)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_with_too_many_commands_runs_none() {
    let node = node();
    let batch = |count| vec![json!({"publish": {"channel": "plain", "data": 1}}); count];
    for parallel in [false, true] {
        let at_limit = json!({"commands": batch(BATCH_COMMANDS_MAX), "parallel": parallel});
        let reply = node.call("batch", at_limit).await;
        assert_eq!(reply["replies"].as_array().map(Vec::len), Some(BATCH_COMMANDS_MAX));
        assert_eq!(node.take_requests().len(), BATCH_COMMANDS_MAX);
        let over_limit = json!({"commands": batch(BATCH_COMMANDS_MAX + 1), "parallel": parallel});
        assert_eq!(node.call_err("batch", over_limit).await.0, 106);
        assert!(node.take_requests().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn calls_require_a_valid_api_key() {
    let with_keys = node();
    let without_keys = node_with(&Config::default(), Vec::new());
    let with_header = |name: &'static str, value: &'static str| {
        let mut request = Request::post("/api/info").body(Body::empty()).expect("a request");
        request.headers_mut().insert(name, HeaderValue::from_static(value));
        request
    };
    for (node, request, status) in [
        (&with_keys, with_header("x-api-key", KEY), 200),
        (&with_keys, with_header("x-api-key", "fedcba9876543210"), 200),
        (&with_keys, with_header("authorization", "apikey 0123456789abcdef"), 200),
        (&with_keys, with_header("authorization", "Bearer 0123456789abcdef"), 401),
        (&with_keys, with_header("x-api-key", "0123456789abcdeg"), 401),
        (&with_keys, with_header("x-api-key", ""), 401),
        (&with_keys, with_header("x-other", KEY), 401),
        (&without_keys, with_header("x-api-key", KEY), 401),
        (&without_keys, with_header("x-api-key", ""), 401),
    ] {
        let (actual, _, body) = node.send(request).await;
        assert_eq!(actual.as_u16(), status, "{body}");
        let reply: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(reply["error"]["code"] == 101, status == 401);
    }
    let request = Request::get("/api/status").body(Body::empty()).expect("a request");
    assert_eq!(with_keys.send(request).await.0, StatusCode::UNAUTHORIZED);
}

#[tokio::test(start_paused = true)]
async fn bodies_have_limits_and_must_be_json() {
    let node = node();
    let (status, reply) = node.post("publish", "{\"channel\": ").await;
    assert_eq!((status, &reply["error"]["code"]), (StatusCode::BAD_REQUEST, &json!(107)));
    let (status, reply) = node.post("publish", " ".repeat(BODY_BYTES_MAX + 1)).await;
    assert_eq!((status, &reply["error"]["code"]), (StatusCode::PAYLOAD_TOO_LARGE, &json!(106)));
    assert_eq!(node.call_err("no_method", json!({"user": "u"})).await.0, 104);
    assert_eq!(node.call("info", json!({})).await["result"]["nodes"][0]["name"], "n1");
}

#[tokio::test(start_paused = true)]
async fn readyz_lists_the_reasons_for_not_being_ready() {
    assert_eq!(
        node().get("/readyz").await,
        (StatusCode::OK, r#"{"ready":true,"reasons":[]}"#.to_owned())
    );
    let joining = node_with(&config(), vec!["no link to a peer yet".to_owned()]);
    let (status, body) = joining.get("/readyz").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(body, r#"{"ready":false,"reasons":["no link to a peer yet"]}"#);
    assert_eq!(joining.get("/healthz").await, (StatusCode::OK, "ok\n".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn calls_are_counted_by_method_and_code() {
    let node = node();
    node.call("info", json!({})).await;
    node.call_err("publish", json!({"channel": "nope:x", "data": 1})).await;
    node.call_err("made-up", json!({})).await;
    let (status, text) = node.get("/metrics").await;
    assert_eq!(status, StatusCode::OK);
    for line in [
        r#"orbweb_api_calls_total{method="info",code="0"} 1"#,
        r#"orbweb_api_calls_total{method="publish",code="102"} 1"#,
        r#"orbweb_api_calls_total{method="unknown",code="104"} 1"#,
        "# EOF",
    ] {
        assert!(text.contains(line), "{text} lacks {line}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_admin_page_and_the_metrics_can_be_turned_off() {
    let mut config = config();
    config.api.admin_page = false;
    config.api.metrics = false;
    let (open, closed) = (node(), node_with(&config, Vec::new()));

    for path in ["/admin", "/metrics"] {
        assert_eq!(open.get(path).await.0, StatusCode::OK, "{path}");
        assert_eq!(closed.get(path).await.0, StatusCode::NOT_FOUND, "{path}");
    }
    assert_eq!(closed.get("/readyz").await.0, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn the_demo_page_is_served_only_in_development_mode() {
    let dev = node();
    let (status, page) = dev.get("/demo").await;
    assert_eq!(status, StatusCode::OK);
    for id in ["user", "send", "messages", "node", "status", "online", "dm-to", "text", "nodes"] {
        assert!(page.contains(&format!("id=\"{id}\"")), "the page lacks {id}");
    }
    assert!(
        page.contains("class Client") && page.contains("--accent"),
        "script or style is missing"
    );
    assert!(!page.contains("https://"), "the page fetches something from elsewhere");
    let nodes: Value = serde_json::from_str(&dev.get("/demo/nodes").await.1).expect("JSON");
    assert_eq!(nodes, json!([{"name": "n1", "url": "http://127.0.0.1:8000", "state": "up"}]));
    let production = node_with(&Config::default(), Vec::new());
    assert_eq!(production.get("/demo").await.0, StatusCode::NOT_FOUND);
    assert_eq!(production.get("/demo/nodes").await.0, StatusCode::NOT_FOUND);
}
