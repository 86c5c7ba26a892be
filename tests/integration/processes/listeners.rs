//! Every listener passes a message: on a node without a cluster, in development mode, and between two nodes.
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::processes::clients::centrifuge::{self, login};
use crate::processes::clients::gatewayworker::{self, Worker};
use crate::processes::clients::http::{self, Stream};
use crate::processes::clients::redis::Redis;
use crate::processes::clients::websocket::WebSocket;
use crate::processes::clients::workerman::{Workerman, string};
use crate::processes::clients::{MessageSource, pusher};
use crate::processes::harness::{MockBackends, Node, cluster, eventually, eventually_while};

/// Opens every listener that isn't open by default.
pub(crate) const LISTENERS: &str = r#"
admin_listen = "127.0.0.1:0"
redis.listen = 0
workerman.channel_listen = 0
workerman.global_data_listen = 0
gatewayworker.listen = "127.0.0.1:0"
gatewayworker.workers_listen = "127.0.0.1:0"
"#;

/// Passes one message through a listener.
type Probe = fn(&Route<'_>) -> Result<()>;

const PROBES: [(&str, Probe); 10] = [
    ("WebSocket", websocket),
    ("HTTP streaming", http_stream),
    ("server-sent events", sse),
    ("unidirectional server-sent events", uni_sse),
    ("unidirectional WebSocket", uni_websocket),
    ("Pusher", pusher),
    ("Redis", redis),
    ("Channel", channel),
    ("GlobalData", global_data),
    ("GatewayWorker", gatewayworker),
];

#[test]
fn every_listener_works_without_a_cluster() -> Result<()> {
    let node = Node::start("", &settings())?;
    probe_all(&node, &node)?;
    node.stop()
}

#[test]
fn every_listener_works_in_development_mode() -> Result<()> {
    let node = Node::start("--dev", &settings())?;
    probe_all(&node, &node)?;
    node.stop()
}

#[test]
fn every_listener_works_in_a_cluster() -> Result<()> {
    let [first, second] = cluster(&settings())?;
    probe_all(&first, &second)?;
    second.stop()?;
    first.stop()
}

/// A node exits when one of its tasks stops, so no optional task may depend on a cluster.
#[test]
fn every_optional_feature_runs_without_a_cluster() -> Result<()> {
    let backends = MockBackends::bind()?;
    let features = r#"
        data_dir = "data"
        gatewayworker.namespace = "chat"
        processes.shared_namespace = "shared"
        namespaces.shared.allow_subscribe = true
    "#;
    let node = Node::start("", &[&settings(), features, &backends.settings].concat())?;
    probe_all(&node, &node)?;
    node.stop()
}

#[test]
fn a_unix_socket_works_without_a_cluster() -> Result<()> {
    let directory = TempDir::new()?;
    let path = directory.path().join("redis");
    let node = Node::start("", &format!("redis.listen = 'unix:{}'", path.display()))?;
    let stored = eventually(|| {
        let mut client = Redis::connect_unix(&path)?;
        client.call(&["SET", "greeting", "hello"])?;
        client.call(&["GET", "greeting"])
    })?;
    assert_eq!(stored, ["hello"]);
    node.stop()
}

fn settings() -> String {
    [LISTENERS, pusher::SETTINGS].concat()
}

/// A CPU-starved node may return a temporary error, so a probe is retried while both nodes run.
fn probe_all(from: &Node, to: &Node) -> Result<()> {
    let both_run = || from.process.ensure_running().and_then(|()| to.process.ensure_running());
    let mut attempts = 0;
    for (listener, probe) in PROBES {
        let attempt = || {
            attempts += 1;
            probe(&Route { from, to, name: format!("probe{attempts}") })
        };
        eventually_while(both_run, attempt).context(listener)?;
    }
    Ok(())
}

/// The route of one probe message.
struct Route<'a> {
    from: &'a Node,
    to: &'a Node,
    /// Names the channel or key, and is the text of the message. Each attempt has its own.
    name: String,
}

impl Route<'_> {
    fn channel(&self) -> String {
        format!("chat:{}", self.name)
    }

    fn data(&self) -> Value {
        json!({ "text": self.name })
    }

    /// The connect request of a unidirectional client, which names its channel.
    fn subscribing_login(&self) -> Value {
        let mut request = login("bob");
        request["subs"] = json!({ self.channel(): {} });
        request
    }

    fn verify(&self, received: &Value) -> Result<()> {
        ensure!(*received == self.data(), "sent {}, received {received}", self.data());
        Ok(())
    }
}

fn websocket(route: &Route<'_>) -> Result<()> {
    let mut alice = centrifuge::connect(route.from.address, &login("alice"))?;
    let mut bob = centrifuge::connect(route.to.address, &login("bob"))?;
    route.verify(&centrifuge::relay([&mut alice, &mut bob], &route.channel(), &route.data())?)
}

fn http_stream(route: &Route<'_>) -> Result<()> {
    emulated(route, "/connection/http_stream")
}

fn sse(route: &Route<'_>) -> Result<()> {
    emulated(route, "/connection/sse")
}

/// The client receives from one node, and posts its commands to `/emulation` on the other.
fn emulated(route: &Route<'_>, path: &str) -> Result<()> {
    let connect = json!({ "id": 1, "connect": login("bob") });
    let mut stream = Stream::from(http::post(route.to.address, path, &connect)?);
    let reply = stream.receive_at("/connect")?;
    let send = |command: Value| {
        let (node, session) = (&reply["node"], &reply["session"]);
        let request = json!({ "node": node, "session": session, "data": command.to_string() });
        http::post(route.from.address, "/emulation", &request).map(drop)
    };
    send(json!({ "id": 2, "subscribe": { "channel": route.channel() } }))?;
    stream.receive_at("/subscribe")?;
    send(json!({ "id": 3, "publish": { "channel": route.channel(), "data": route.data() } }))?;
    route.verify(&stream.receive_at("/push/pub/data")?)
}

fn uni_sse(route: &Route<'_>) -> Result<()> {
    let body = http::post(route.to.address, "/connection/uni_sse", &route.subscribing_login())?;
    from_server_api(route, Stream::from(body))
}

fn uni_websocket(route: &Route<'_>) -> Result<()> {
    let mut socket = WebSocket::connect(route.to.address, "/connection/uni_websocket")?;
    socket.send(&route.subscribing_login())?;
    from_server_api(route, socket)
}

/// Publishes through the server API at `admin_listen` to a unidirectional client.
fn from_server_api(route: &Route<'_>, mut client: impl MessageSource) -> Result<()> {
    client.receive_at("/connect")?;
    let publication = json!({ "channel": route.channel(), "data": route.data() });
    http::api(route.from.admin, "publish", &publication)?;
    route.verify(&client.receive_at("/pub/data")?)
}

fn pusher(route: &Route<'_>) -> Result<()> {
    let mut subscriber = pusher::Subscriber::subscribe(route.to.address, &route.name)?;
    pusher::trigger(route.from.address, &route.name, "greeting", &route.data())?;
    route.verify(&subscriber.wait_for_event("greeting")?)
}

fn redis(Route { from, to, name }: &Route<'_>) -> Result<()> {
    let mut subscriber = Redis::connect(to.port("redis")?)?;
    subscriber.call(&["SUBSCRIBE", name])?;
    Redis::connect(from.port("redis")?)?.call(&["PUBLISH", name, "hello"])?;
    let received = subscriber.receive()?;
    ensure!(received == ["message", name.as_str(), "hello"], "received {received:?}");
    Ok(())
}

fn channel(Route { from, to, name }: &Route<'_>) -> Result<()> {
    let (channels, data) = (format!("a:1:{{i:0;{}}}", string(name)), string("hello"));
    let mut subscriber = Workerman::connect(to.port("channel")?)?;
    subscriber.send(&[("type", &string("subscribe")), ("channels", &channels)])?;
    let mut publisher = Workerman::connect(from.port("channel")?)?;
    // The protocol doesn't acknowledge a subscription, so the first events may be published too early.
    eventually(|| {
        publisher.send(&[
            ("type", &string("publish")),
            ("channels", &channels),
            ("data", &data),
        ])?;
        ensure!(subscriber.has_input()?, "no event arrives");
        Ok(())
    })?;
    let event = subscriber.receive()?;
    ensure!(event.contains(&string(name)) && event.contains(&data), "received {event}");
    Ok(())
}

fn global_data(Route { from, to, name }: &Route<'_>) -> Result<()> {
    let (key, value) = (string(name), string("hello"));
    let mut writer = Workerman::connect(from.port("global_data")?)?;
    writer.send(&[("cmd", &string("set")), ("key", &key), ("value", &value)])?;
    writer.receive()?;
    let mut reader = Workerman::connect(to.port("global_data")?)?;
    reader.send(&[("cmd", &string("get")), ("key", &key)])?;
    let read = reader.receive()?;
    ensure!(read == value, "read {read}");
    Ok(())
}

/// A worker finds one node through the Register of the other, and echoes the message of a client there.
fn gatewayworker(route: &Route<'_>) -> Result<()> {
    let listening = |node: &Node, field| node.logged_address("gatewayworker.listening", field);
    let gateway = listening(route.to, "workers")?;
    let listed = gatewayworker::gateways(listening(route.from, "workers")?)?;
    ensure!(listed.contains(&gateway), "the Register lists {listed:?}, without {gateway}");
    let mut worker = Worker::connect(gateway, &route.name)?;
    route.to.process.wait_for_line("gatewayworker.worker_came")?;
    let mut client = WebSocket::connect(listening(route.to, "clients")?, "/")?;
    client.send(&route.data())?;
    worker.echo()?;
    route.verify(&client.receive()?)
}
