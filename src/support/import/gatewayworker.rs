//! Imports GatewayWorker: the Gateways of a start script, of webman's `process.php`, or of ThinkPHP's
//! `gateway_worker.php`. `source` finds them, and `listener` translates each one that nodes can serve.
mod listener;
mod lookup;
mod source;
pub(crate) mod thinkphp;

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;

use self::listener::Listener;
use self::source::Gateway;
use crate::draft::Draft;
use crate::equivalent::Equivalent::{Differs, KnownKeys, NotNeeded, Unsupported};
use crate::equivalent::Equivalents;
use crate::keys::OldSetting;
use crate::source_file::SourceFile;
use crate::values::EnvVars;

pub(crate) use source::{has_gateway_process, is_start_script};

const REGISTER_DEFAULT: &str = "127.0.0.1:1236";
const REGISTER_PORT_DEFAULT: u16 = 1236;
const WORKERS_LISTEN: &str = "gatewayworker.workers_listen";
/// The default port of `listen`, on which a node serves its other clients and its API.
const HTTP_PORT_DEFAULT: u16 = 8000;

const CONNECT_CALLBACK: &str = "nodes run no PHP: set `client.allowed_origins` for a check of the origin, `gatewayworker.connect_hook` for other checks, and `binary = true` for `websocketType`";
const CALLBACK: &str = "nodes run no PHP: move this code to Events.php";
const OTHER_APPLICATION: &str = "left out, because its `registerAddress` or `secretKey` differs from the first Gateway's, so it belongs to another application: each application needs its own cluster";
const OWN_PROTOCOL: &str = "nodes serve only websocket, tcp, text and frame: keep this Gateway running in PHP, and let it register with its local node";
const SEVERAL_MACHINES: &str = "the application seems to run on several machines: start a node on each, with this file and `join`";

/// The properties that `listener` and this file don't read.
const EQUIVALENTS: Equivalents = &[
    ("context", NotNeeded),
    ("context.socket.", NotNeeded),
    (
        "context.ssl.",
        KnownKeys(
            "allow_self_signed local_cert local_pk verify_peer_name disable_compression SNI_enabled",
        ),
    ),
    ("context.ssl.cafile", NotNeeded),
    (
        "context.ssl.ciphers",
        Differs("nodes offer only the ciphers of TLS 1.2 and 1.3 that are considered secure"),
    ),
    ("context.ssl.crypto_method", Differs("nodes offer TLS 1.2 and 1.3")),
    (
        "context.ssl.passphrase",
        Unsupported(
            "nodes read only unencrypted keys: decrypt the file with `openssl pkey`, and name the result in `tls.key`",
        ),
    ),
    (
        "context.ssl.verify_peer",
        Unsupported("nodes request no client certificates: verify clients in a proxy"),
    ),
    ("count", NotNeeded),
    ("enable", NotNeeded),
    ("eventLoop", NotNeeded),
    ("group", NotNeeded),
    ("handler", NotNeeded),
    ("innerTcpWorkerListen", NotNeeded),
    ("lanPort", NotNeeded),
    ("name", NotNeeded),
    ("onBufferDrain", Unsupported(CALLBACK)),
    ("onBufferFull", Unsupported(CALLBACK)),
    ("onBusinessWorkerClose", Unsupported(CALLBACK)),
    ("onBusinessWorkerConnected", Unsupported(CALLBACK)),
    ("onClose", Unsupported(CALLBACK)),
    ("onConnect", Unsupported(CONNECT_CALLBACK)),
    ("onError", Unsupported(CALLBACK)),
    ("onMessage", Unsupported(CALLBACK)),
    ("onWebSocketConnect", Unsupported(CONNECT_CALLBACK)),
    ("onWorkerReload", Unsupported(CALLBACK)),
    ("onWorkerStart", Unsupported(CALLBACK)),
    ("onWorkerStop", Unsupported(CALLBACK)),
    ("protocolAccelerate", NotNeeded),
    ("reloadable", NotNeeded),
    ("reusePort", NotNeeded),
    ("router", Unsupported("nodes choose a worker for each client themselves, and keep it")),
    (
        "sendToClientBufferSize",
        Differs(
            "a node queues up to 1,024,000 bytes for a client, and drops further messages to it",
        ),
    ),
    ("sendToWorkerBufferSize", NotNeeded),
    ("startPort", NotNeeded),
    ("user", NotNeeded),
];

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let gateways = source::read(file, environment, draft)?;
    let (served, others): (Vec<_>, Vec<_>) =
        gateways.iter().partition(|it| listener::is_served(it));
    let first = served.first().ok_or(
        "it has no Gateway that nodes can serve: they serve websocket, tcp, text and frame, and other protocols stay in PHP",
    )?;
    let mut ports = vec![import_register(first, draft)];
    if let Some(secret) = first.given("secretKey", draft)
        && let Some(text) = draft.read_secret("gatewayworker.secret", secret)
    {
        draft.set("gatewayworker.secret", text.into(), &secret.name);
    }
    for (index, gateway) in served.iter().enumerate() {
        if application(gateway) != application(first) {
            draft.note_breaking(&gateway.name, OTHER_APPLICATION);
            continue;
        }
        let listener = Listener::import(gateway, draft);
        ports.extend(listener.port);
        listener.add_to(draft, index == 0);
        if let Some(address) = gateway.keys.given("lanIp")
            && !draft.note_if_unknown(address, "with several machines, set `secret` and `join`")
        {
            match address.value.as_str().is_some_and(is_this_machine) {
                true => drop(draft.unneeded.insert(address.name.clone())),
                false => draft.prepare_cluster(&address.name, SEVERAL_MACHINES),
            }
        }
        gateway.keys.close(EQUIVALENTS, draft);
    }
    for gateway in others {
        draft.note_breaking(&gateway.name, OWN_PROTOCOL);
    }
    if ports.contains(&HTTP_PORT_DEFAULT) {
        let free = (HTTP_PORT_DEFAULT..u16::MAX).find(|port| !ports.contains(port)).unwrap_or(0);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free));
        draft.set("listen", address.to_string().into(), "GatewayWorker has the default port");
    }
    Ok(())
}

/// The Register and the secret of a Gateway. Code that computes them may give the same value in different lines.
fn application(gateway: &Gateway) -> [Option<Value>; 2] {
    [("registerAddress", REGISTER_DEFAULT), ("secretKey", "")].map(|(key, default)| {
        let value = gateway.keys.given(key).map_or(default.into(), |it| it.value.clone());
        crate::placeholder::find(&value).is_none().then_some(value)
    })
}

/// Nodes take the port of the Register, on loopback. Returns that port.
fn import_register(gateway: &Gateway, draft: &mut Draft) -> u16 {
    let Some(setting) = gateway.given("registerAddress", draft) else {
        return REGISTER_PORT_DEFAULT;
    };
    let (first, count) = match &setting.value {
        Value::Array(list) => (list.first().cloned().unwrap_or_default(), list.len()),
        value => (value.clone(), 1),
    };
    let first = OldSetting { value: first, ..setting.clone() };
    let Some(text) = draft.read_string(WORKERS_LISTEN, &first) else {
        return REGISTER_PORT_DEFAULT;
    };
    let (host, port) = text.rsplit_once(':').unwrap_or((&text, ""));
    let port = crate::listen::parse_port(
        &OldSetting { value: port.into(), ..first },
        REGISTER_PORT_DEFAULT,
        draft,
    );
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    draft.set(WORKERS_LISTEN, address.to_string().into(), &setting.name);
    if count > 1 || !is_this_machine(host) {
        draft.prepare_cluster(&setting.name, SEVERAL_MACHINES);
        let reason = format!(
            "PHP reaches the cluster through its local node: set `registerAddress` to {address} in all workers and GatewayClients; if PHP runs on machines without a node, set `{WORKERS_LISTEN}` to each node's private address instead"
        );
        draft.note_breaking(&setting.name, &reason);
    }
    port
}

fn is_this_machine(host: &str) -> bool {
    ["127.0.0.1", "localhost", "0.0.0.0"].contains(&host.trim())
}
