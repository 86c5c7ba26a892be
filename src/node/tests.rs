//! Nodes started as `orbweb serve` starts them, on sockets of loopback.
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::*;
use crate::config::{LinkTls, MeshListen, SecretText};
use crate::gateway::Threads;
use crate::peers::{NodeCredentials, OperatorPem, SERVER_NAME, Secret};
use authority::Authority;

#[path = "../peers/tests/authority.rs"]
mod authority;

/// Longer than anything here takes, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);
const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// The configuration of a node alone, on ports that the kernel chooses.
fn alone(name: &str) -> Config {
    let mut config = Config {
        name: name.parse().expect("a legal name"),
        listen: ([127, 0, 0, 1], 0).into(),
        ..Config::default()
    };
    // Not all on one thread.
    config.client.shards = 2;
    config
}

/// A node of a cluster whose certificates are in files.
fn with_files(name: &str, tls: LinkTls) -> Config {
    Config {
        secret: Some(SecretText::new(SECRET)),
        mesh_listen: Some(MeshListen(([127, 0, 0, 1], 0).into())),
        tls,
        ..alone(name)
    }
}

/// Writes the certificate files that an operator makes for a node.
fn files(folder: &Path, authority: &Authority, name: &str) -> LinkTls {
    let secret = Secret::parse(SECRET).expect("a secret");
    let pem = authority.credentials(name, true, &secret).operator.expect("an operator's files");
    let write = |kind: &str, text: Vec<u8>| -> Option<PathBuf> {
        let path = folder.join(format!("{name}.{kind}"));
        std::fs::write(&path, text).expect("a writable folder");
        Some(path)
    };
    LinkTls { ca: write("ca", pem.ca), cert: write("cert", pem.cert), key: write("key", pem.key) }
}

async fn error_of(config: Config) -> String {
    let environment = Environment::bind(&config).expect("free ports");
    let Err(error) = Node::start(config, environment).await else { panic!("it started") };
    format!("{error:#}")
}

#[tokio::test]
async fn nodes_link_with_certificates_from_files() {
    tokio::task::LocalSet::new().run_until(link_with_certificates_from_files()).await;
}

async fn link_with_certificates_from_files() {
    let (folder, authority) = (TempDir::new().expect("a folder"), Authority::new());
    let first = with_files("n1", files(folder.path(), &authority, "n1"));
    let environment = Environment::bind(&first).expect("free ports");
    let seed = environment.mesh.as_ref().expect("a mesh").advertise;
    let first = Node::start(first, environment).await.expect("a node");
    let mut second = with_files("n2", files(folder.path(), &authority, "n2"));
    second.join = vec![seed.to_string().parse().expect("an address")];
    // This node runs on this thread alone.
    second.client.shards = 1;
    let environment = Environment::bind(&second).expect("free ports");
    let second = Node::start(second, environment).await.expect("a node");
    for (node, other) in [(&first, "n2"), (&second, "n1")] {
        let mut linked = node.peers.as_ref().expect("a mesh").linked();
        let seen = timeout(PATIENCE, linked.wait_for(|linked| !linked.is_empty())).await;
        let linked = seen.expect("a link in time").expect("a node that lives");
        assert_eq!(linked[0].name.as_str(), other);
    }
    second.stop(STOP_TIMEOUT_MIN).await;
    first.stop(STOP_TIMEOUT_MIN).await;
}

#[tokio::test]
async fn files_that_do_not_fit_a_node_keep_it_from_starting() {
    let (folder, authority) = (TempDir::new().expect("a folder"), Authority::new());
    let of_another = files(folder.path(), &authority, "n2");
    let missing = LinkTls { key: Some("/nonexistent/key".into()), ..of_another.clone() };
    let error = error_of(with_files("n1", of_another)).await;
    assert_eq!(error, r#"`tls.cert` is for node "n2", this node is named "n1""#);
    let error = error_of(with_files("n2", missing)).await;
    assert!(error.starts_with("`tls.key`: cannot read /nonexistent/key"), "{error}");
}

#[tokio::test]
async fn a_node_whose_core_takes_nothing_leaves_in_time() {
    const WITHIN: Duration = Duration::from_secs(2);
    let config = alone("n1");
    let environment = Environment::bind(&config).expect("free ports");
    let environment = Environment { threads: Threads::Own, ..environment };
    let mut node = Node::start(config, environment).await.expect("a node");
    let (stuck, _unread) = CoreSender::channel();
    while stuck.try_push(Event::Leave).is_ok() {}
    node.core = stuck;
    let started = Instant::now();
    let left = timeout(PATIENCE, node.drain(WITHIN)).await.expect("an end");
    left.expect("it has no disk");
    crate::timing::assert_within(WITHIN, started.elapsed(), "the drain");
}
