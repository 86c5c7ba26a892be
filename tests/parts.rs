//! No part of a node ends without a word. A test program of its own, because a process has one node.
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use orbweb::config::{Config, MeshListen, SecretText};
use orbweb::node::{Environment, Node, Source, run};
use orbweb::tasks;
use tempfile::TempDir;
use tokio::task::{LocalSet, yield_now};
use tokio::time::timeout;

/// Longer than anything here takes, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// A node with all parts that a configuration can ask for, except those that need another server.
fn config(data_dir: &Path) -> Config {
    let mut config = Config {
        name: "n1".parse().expect("a legal name"),
        listen: ([127, 0, 0, 1], 0).into(),
        secret: Some(SecretText::new("AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=")),
        mesh_listen: Some(MeshListen(([127, 0, 0, 1], 0).into())),
        data_dir: Some(data_dir.to_owned()),
        ..Config::default()
    };
    // All on this thread, where a test can end each task.
    config.client.shards = 1;
    config.traces.url = Some("http://127.0.0.1:9/".to_owned());
    config
}

/// Ends all parts of a node. Each must tell it.
async fn end_each_part() {
    let folder = TempDir::new().expect("a folder");
    let config = config(folder.path());
    let environment = Environment::bind(&config).expect("free ports");
    let _node = Node::start(config, environment).await.expect("a node");
    let parts = tasks::parts();
    let mut silent: BTreeSet<&str> = parts.iter().map(|(name, _)| *name).collect();
    for name in ["data", "door of links", "engine", "membership", "outlook", "shard"] {
        assert!(silent.contains(name), "{name} is missing in {silent:?}");
    }
    parts.iter().for_each(|(_, task)| task.abort());
    while !silent.is_empty() {
        let broken = timeout(PATIENCE, tasks::broken()).await;
        let broken = broken.unwrap_or_else(|_| panic!("no word of {silent:?}"));
        silent.remove(broken.part.as_str());
    }
}

/// Runs a node as `orbweb serve` does until one part of it ends, and returns its error.
async fn error_without(part: &str) -> String {
    let folder = TempDir::new().expect("a folder");
    let source = Source {
        load: Box::new(|| anyhow::bail!("nobody asks for it")),
        set_log_level: Box::new(|_| Ok(())),
    };
    let end_one = async {
        loop {
            if let Some((_, task)) = tasks::parts().iter().find(|(name, _)| *name == part) {
                return task.abort();
            }
            yield_now().await;
        }
    };
    let both = async { tokio::join!(run(config(folder.path()), source), end_one) };
    let (ended, ()) = timeout(PATIENCE, both).await.expect("an end in time");
    format!("{:#}", ended.expect_err("a node can't go on without it"))
}

#[tokio::test]
async fn a_node_ends_if_one_of_its_parts_does() {
    let error = LocalSet::new().run_until(error_without("membership")).await;
    assert_eq!(error, r#"this node can't go on: its part "membership" has ended"#);
    LocalSet::new().run_until(end_each_part()).await;
}
