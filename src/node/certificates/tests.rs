//! Certificate files that change on disk under a running node.
use std::fs::{File, read_to_string};
use std::net::UdpSocket;

use base64::Engine as _;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, date_time_ymd};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::credentials::{FILE_BYTES_MAX, credentials};
use super::super::{Environment, STOP_TIMEOUT_MIN};
use super::*;
use crate::config::{ClientTls, Config, MeshListen, SecretText};
use crate::peers::{GossipQueues, OperatorPem, PeersConfig, udp};
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};

const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// The files of a node, and its links.
struct Node {
    tls: LinkTls,
    peers: Peers,
    _folder: TempDir,
    _gossip: GossipQueues,
}

/// The files of a node whose certificate is its own authority and ends with this year.
fn files(year: i32) -> OperatorPem {
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let names = vec!["n1.example.org".to_owned()];
    let mut params = CertificateParams::new(names).expect("a host name");
    params.not_after = date_time_ymd(year, 12, 31);
    let cert = pem("CERTIFICATE", params.self_signed(&key).expect("a certificate").der());
    OperatorPem { ca: cert.clone(), cert, key: pem("PRIVATE KEY", key.serialized_der()) }
}

fn pem(kind: &str, der: &[u8]) -> Vec<u8> {
    let body = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {kind}-----\n{body}\n-----END {kind}-----\n").into_bytes()
}

/// The configuration of a node with these files, and the folder in which they are.
fn configured(pem: &OperatorPem) -> (Config, TempDir) {
    let folder = TempDir::new().expect("a folder");
    let path = |name| Some(folder.path().join(name));
    let tls = LinkTls { ca: path("ca"), cert: path("cert"), key: path("key") };
    write(&tls, pem);
    let config = Config {
        name: "n1".parse().expect("a legal name"),
        secret: Some(SecretText::new(SECRET)),
        tls,
        ..Config::default()
    };
    (config, folder)
}

fn start() -> Node {
    let (config, folder) = configured(&files(2100));
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let peers_config = PeersConfig {
        node: NodeId { name: config.name.clone(), incarnation: Incarnation(1) },
        cluster: config.cluster.clone(),
        slots: config.slots,
        copies: config.copies,
        versions: PROTOCOL_MIN..=PROTOCOL_MAX,
        advertise: socket.local_addr().expect("a bound socket"),
        url: None,
        idle_timeout: std::time::Duration::from_secs(1),
        credentials: credentials(&config).expect("readable files"),
    };
    let (socket, runtime) = udp(socket, |_| ()).expect("a socket");
    let (peers, gossip) =
        Peers::start(peers_config, socket, runtime, mpsc::channel(1).0).expect("links");
    Node { tls: config.tls, peers, _folder: folder, _gossip: gossip }
}

fn write(tls: &LinkTls, pem: &OperatorPem) {
    for (path, bytes) in [(&tls.ca, &pem.ca), (&tls.cert, &pem.cert), (&tls.key, &pem.key)] {
        std::fs::write(path.as_ref().expect("a path"), bytes).expect("a writable folder");
    }
}

#[tokio::test]
async fn another_look_tells_what_changed_or_why_nothing_did() {
    let node = start();
    let look = async |tls: &LinkTls| match reread(tls, &node.peers).await {
        Ok(renewal) => renewal.to_string(),
        Err(error) => format!("{error:#}"),
    };
    assert_eq!(look(&node.tls).await, "the certificate files are unchanged");
    let next = files(2100);
    let cert = node.tls.cert.as_ref().expect("a path");
    std::fs::write(cert, &next.cert).expect("a writable folder");
    let text = look(&node.tls).await;
    assert_eq!(text, "`tls.key`: this is not the key of the certificate in `tls.cert`");
    write(&node.tls, &next);
    let text = look(&node.tls).await;
    assert!(text.starts_with("new certificate and authorities; "), "{text}");

    let device = LinkTls { key: Some("/dev/null".into()), ..node.tls.clone() };
    let text = look(&device).await;
    assert!(text.starts_with("`tls.key`: cannot read /dev/null: it is no regular file"), "{text}");
    let endless = vec![b'-'; FILE_BYTES_MAX as usize + 1];
    std::fs::write(cert, endless).expect("a writable folder");
    let text = look(&node.tls).await;
    assert!(text.ends_with("it is longer than 1048576 bytes"), "{text}");
}

/// The clock is paused: it jumps to the next timer when all tasks wait.
#[tokio::test(start_paused = true)]
async fn changed_files_are_found_without_a_signal() {
    let node = start();
    let renewing = tokio::spawn(renew(node.tls.clone(), node.peers.clone()));
    let left = || node.peers.certificates()[0].1;
    let before = left();
    write(&node.tls, &files(2200));
    let found = async {
        while left() <= before {
            sleep(LOOK_INTERVAL / 10).await;
        }
    };
    timeout(LOOK_INTERVAL * 3, found).await.expect("a look in time");
    renewing.abort();
}

#[tokio::test(start_paused = true)]
async fn clients_see_changed_files_without_a_signal() {
    let (mut config, _folder) = configured(&files(2100));
    let LinkTls { cert, key, .. } = config.tls.clone();
    config.client.tls = ClientTls { cert, key };
    let certificate = clients::certificate(&config).expect("sound files").expect("TLS");
    let renewing = tokio::spawn(clients::renew(config.client.tls, certificate.clone()));
    let left = || certificate.seconds_left()[0].1;
    let before = left();
    write(&config.tls, &files(2200));
    let found = async {
        while left() <= before {
            sleep(LOOK_INTERVAL / 10).await;
        }
    };
    timeout(LOOK_INTERVAL * 3, found).await.expect("a look in time");
    renewing.abort();
}

#[tokio::test]
async fn a_node_that_peers_would_refuse_says_so_at_its_start() {
    tokio::task::LocalSet::new().run_until(start_with_a_foreign_authority()).await;
}

async fn start_with_a_foreign_authority() {
    let pem = OperatorPem { ca: files(2100).ca, ..files(2100) };
    let (mut config, folder) = configured(&pem);
    config.listen = ([127, 0, 0, 1], 0).into();
    config.mesh_listen = Some(MeshListen(([127, 0, 0, 1], 0).into()));
    // The node runs on this thread alone, whose log goes into a file.
    config.client.shards = 1;
    let log = folder.path().join("log");
    let writer = File::create(&log).expect("a writable folder");
    let subscriber = tracing_subscriber::fmt().with_writer(writer).finish();
    let _guard = crate::log_capture::start(subscriber);
    let environment = Environment::bind(&config).expect("free ports");
    let node = super::super::Node::start(config, environment).await.expect("a node");
    let told = async {
        while !read_to_string(&log).expect("a log").contains("certificate.unfit") {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(120), told).await.expect("an error in the log");
    node.stop(STOP_TIMEOUT_MIN).await;
}
