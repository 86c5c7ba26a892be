//! Tests of nodes that are started as in `orbweb serve`, on loopback sockets.
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::*;
use ca::TestCa;
use orbweb_config::{LinkTls, MeshListen, SecretString};
use orbweb_gateway::Threads;
use orbweb_transport::{NodeCredentials, OperatorPem, SERVER_NAME, Secret};

#[path = "../cluster/transport/tests/ca.rs"]
mod ca;

/// Longer than anything here takes, even on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// Returns the configuration of a standalone node on ephemeral ports.
fn standalone_config(name: &str) -> Config {
    let mut config = Config {
        name: name.parse().expect("a valid name"),
        listen: ([127, 0, 0, 1], 0).into(),
        ..Config::default()
    };
    // Uses more than one thread.
    config.client.shards = 2;
    config
}

/// Returns the configuration of a cluster node with file-based certificates.
fn cluster_config(name: &str, tls: LinkTls) -> Config {
    Config {
        secret: Some(SecretString::new(SECRET)),
        mesh_listen: Some(MeshListen(([127, 0, 0, 1], 0).into())),
        tls,
        ..standalone_config(name)
    }
}

/// Writes the certificate files that an operator would create for a node.
fn write_certificates(dir: &Path, ca: &TestCa, name: &str) -> LinkTls {
    let secret = Secret::parse(SECRET).expect("a secret");
    let pem = ca.credentials(name, true, &secret).operator.expect("an operator's files");
    let write = |kind: &str, text: Vec<u8>| -> Option<PathBuf> {
        let path = dir.join(format!("{name}.{kind}"));
        std::fs::write(&path, text).expect("a writable directory");
        Some(path)
    };
    LinkTls {
        ca: write("ca", pem.ca),
        cert: write("cert", pem.cert),
        key: write("key", pem.key),
        accept_derived: false,
    }
}

async fn startup_error(config: Config) -> String {
    let environment = Environment::bind(&config).expect("free ports");
    let Err(error) = Node::start(config, environment).await else { panic!("it started") };
    format!("{error:#}")
}

#[tokio::test]
async fn nodes_link_with_certificates_from_files() {
    tokio::task::LocalSet::new().run_until(link_with_certificates_from_files()).await;
}

async fn link_with_certificates_from_files() {
    let (dir, ca) = (TempDir::new().expect("a directory"), TestCa::new());
    let first = cluster_config("n1", write_certificates(dir.path(), &ca, "n1"));
    let environment = Environment::bind(&first).expect("free ports");
    let seed = environment.mesh.as_ref().expect("a mesh").advertise;
    let first = Node::start(first, environment).await.expect("a node");
    let mut second = cluster_config("n2", write_certificates(dir.path(), &ca, "n2"));
    second.join = vec![seed.to_string().parse().expect("an address")];
    // This node runs only on this thread.
    second.client.shards = 1;
    let environment = Environment::bind(&second).expect("free ports");
    let second = Node::start(second, environment).await.expect("a node");
    for (node, other) in [(&first, "n2"), (&second, "n1")] {
        let mut linked = node.peers.as_ref().expect("a mesh").linked();
        let seen = timeout(TEST_TIMEOUT, linked.wait_for(|linked| !linked.is_empty())).await;
        let linked = seen.expect("a link in time").expect("a running node");
        assert_eq!(linked[0].name.as_str(), other);
    }
    second.stop(STOP_TIMEOUT_MIN).await;
    first.stop(STOP_TIMEOUT_MIN).await;
}

#[tokio::test]
async fn mismatched_or_missing_certificate_files_prevent_startup() {
    let (dir, ca) = (TempDir::new().expect("a directory"), TestCa::new());
    let other_node_tls = write_certificates(dir.path(), &ca, "n2");
    let missing = LinkTls { key: Some("/nonexistent/key".into()), ..other_node_tls.clone() };
    let error = startup_error(cluster_config("n1", other_node_tls)).await;
    assert_eq!(error, r#"`tls.cert` is for node "n2", this node is named "n1""#);
    let error = startup_error(cluster_config("n2", missing)).await;
    assert!(error.starts_with("`tls.key`: cannot read /nonexistent/key"), "{error}");
}

#[tokio::test]
async fn a_node_with_a_stuck_engine_drains_in_time() {
    const TIME_LIMIT: Duration = Duration::from_secs(2);
    let config = standalone_config("n1");
    let environment = Environment::bind(&config).expect("free ports");
    let environment = Environment { threads: Threads::Dedicated, ..environment };
    let mut node = Node::start(config, environment).await.expect("a node");
    let (stuck, _unread) = EngineSender::channel();
    while stuck.try_push(Event::Leave).is_ok() {}
    node.engine = stuck;
    let started_at = Instant::now();
    let result = timeout(TEST_TIMEOUT, node.drain(TIME_LIMIT)).await.expect("the drain finishes");
    result.expect("it has no disk");
    orbweb_testing::timing::assert_within(TIME_LIMIT, started_at.elapsed(), "the drain");
}
