//! Tests of certificate files that change on disk while the node runs.
use std::fs::{File, read_to_string};
use std::net::UdpSocket;

use base64::Engine as _;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, date_time_ymd};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::credentials::{FILE_BYTES_MAX, load_credentials};
use super::super::{Environment, STOP_TIMEOUT_MIN};
use super::*;
use orbweb_config::{ClientTls, Config, MeshListen, SecretString};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use orbweb_transport::{GossipQueues, OperatorPem, PeersConfig, udp};

const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// The certificate files and the links of a node.
struct Fixture {
    tls: LinkTls,
    peers: Peers,
    _dir: TempDir,
    _gossip: GossipQueues,
}

/// Generates a self-signed certificate that is its own CA and expires at the end of `year`.
fn self_signed_pem(year: i32) -> OperatorPem {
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

/// Writes the files to a temporary directory. Returns a configuration that uses them, and the directory.
fn config_with_files(pem: &OperatorPem) -> (Config, TempDir) {
    let dir = TempDir::new().expect("a directory");
    let path = |name| Some(dir.path().join(name));
    let tls =
        LinkTls { ca: path("ca"), cert: path("cert"), key: path("key"), accept_derived: false };
    write_files(&tls, pem);
    let config = Config {
        name: "n1".parse().expect("a valid name"),
        secret: Some(SecretString::new(SECRET)),
        tls,
        ..Config::default()
    };
    (config, dir)
}

fn start() -> Fixture {
    let (config, dir) = config_with_files(&self_signed_pem(2100));
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let peers_config = PeersConfig {
        provenance: Default::default(),
        node: NodeId { name: config.name.clone(), incarnation: Incarnation(1) },
        cluster: config.cluster.clone(),
        slots: config.slots,
        copies: config.copies,
        versions: PROTOCOL_MIN..=PROTOCOL_MAX,
        advertise: socket.local_addr().expect("a bound socket"),
        url: None,
        idle_timeout: std::time::Duration::from_secs(1),
        uses_bbr: false,
        credentials: load_credentials(&config).expect("readable files"),
    };
    let (socket, runtime) = udp(socket, |_| ()).expect("a socket");
    let (peers, gossip) =
        Peers::start(peers_config, socket, runtime, mpsc::channel(1).0).expect("links");
    Fixture { tls: config.tls, peers, _dir: dir, _gossip: gossip }
}

fn write_files(tls: &LinkTls, pem: &OperatorPem) {
    for (path, bytes) in [(&tls.ca, &pem.ca), (&tls.cert, &pem.cert), (&tls.key, &pem.key)] {
        std::fs::write(path.as_ref().expect("a path"), bytes).expect("a writable directory");
    }
}

#[tokio::test]
async fn a_reload_reports_what_changed_or_why_it_failed() {
    let node = start();
    let try_reload = async |tls: &LinkTls| match reload(tls, &node.peers).await {
        Ok(renewal) => renewal.to_string(),
        Err(error) => format!("{error:#}"),
    };
    assert_eq!(try_reload(&node.tls).await, "the certificate files are unchanged");
    let next = self_signed_pem(2100);
    let cert = node.tls.cert.as_ref().expect("a path");
    std::fs::write(cert, &next.cert).expect("a writable directory");
    let text = try_reload(&node.tls).await;
    assert_eq!(text, "`tls.key`: this is not the key of the certificate in `tls.cert`");
    write_files(&node.tls, &next);
    let text = try_reload(&node.tls).await;
    assert!(text.starts_with("new certificate and CAs; "), "{text}");

    let device = LinkTls { key: Some("/dev/null".into()), ..node.tls.clone() };
    let text = try_reload(&device).await;
    assert!(
        text.starts_with("`tls.key`: cannot read /dev/null: it is not a regular file"),
        "{text}"
    );
    let oversized = vec![b'-'; FILE_BYTES_MAX as usize + 1];
    std::fs::write(cert, oversized).expect("a writable directory");
    let text = try_reload(&node.tls).await;
    assert!(text.ends_with("it is longer than 1048576 bytes"), "{text}");
}

/// The clock is paused, so it jumps to the next timer when all tasks are idle.
#[tokio::test(start_paused = true)]
async fn changed_files_are_detected_without_a_signal() {
    let node = start();
    let watcher =
        tokio::spawn(watch_files(node.tls.clone(), node.peers.clone(), Faults::default()));
    let seconds_left = || node.peers.certificate_expiries()[0].1;
    let before = seconds_left();
    write_files(&node.tls, &self_signed_pem(2200));
    let detected = async {
        while seconds_left() <= before {
            sleep(POLL_INTERVAL / 10).await;
        }
    };
    timeout(POLL_INTERVAL * 3, detected).await.expect("a reload in time");
    watcher.abort();
}

#[tokio::test(start_paused = true)]
async fn the_client_certificate_is_reloaded_without_a_signal() {
    let (mut config, _dir) = config_with_files(&self_signed_pem(2100));
    let LinkTls { cert, key, .. } = config.tls.clone();
    config.client.tls = ClientTls { cert, key };
    let certificate = clients::load_certificate(&config).expect("valid files").expect("TLS");
    let watcher = tokio::spawn(clients::watch_files(
        config.client.tls,
        certificate.clone(),
        Faults::default(),
    ));
    let seconds_left = || certificate.seconds_left()[0].1;
    let before = seconds_left();
    write_files(&config.tls, &self_signed_pem(2200));
    let detected = async {
        while seconds_left() <= before {
            sleep(POLL_INTERVAL / 10).await;
        }
    };
    timeout(POLL_INTERVAL * 3, detected).await.expect("a reload in time");
    watcher.abort();
}

#[tokio::test]
async fn a_certificate_that_peers_would_refuse_is_logged_at_startup() {
    tokio::task::LocalSet::new().run_until(start_with_an_untrusted_ca()).await;
}

async fn start_with_an_untrusted_ca() {
    let pem = OperatorPem { ca: self_signed_pem(2100).ca, ..self_signed_pem(2100) };
    let (mut config, dir) = config_with_files(&pem);
    config.listen = ([127, 0, 0, 1], 0).into();
    config.mesh_listen = Some(MeshListen(([127, 0, 0, 1], 0).into()));
    // The node runs only on this thread, whose log is written to a file.
    config.client.shards = 1;
    let log = dir.path().join("log");
    let writer = File::create(&log).expect("a writable directory");
    let subscriber = tracing_subscriber::fmt().with_writer(writer).finish();
    let _guard = orbweb_testing::log_capture::start(subscriber);
    let environment = Environment::bind(&config).expect("free ports");
    let node = super::super::Node::start(config, environment).await.expect("a node");
    let logged = async {
        while !read_to_string(&log).expect("a log").contains("certificate.unfit") {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(120), logged).await.expect("an error in the log");
    node.stop(STOP_TIMEOUT_MIN).await;
}
