//! A node notices when any of its critical tasks stops. This is a separate test binary, because a process has only one
//! node.
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use orbweb::node::{ConfigSource, Environment, InheritedSockets, Node, run};
use orbweb_config::{Config, MeshListen, SecretString};
use orbweb_runtime::tasks;
use tempfile::TempDir;
use tokio::task::{LocalSet, yield_now};
use tokio::time::timeout;

/// Longer than anything here takes, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Enables all optional tasks, except those that need another server.
fn config(data_dir: &Path) -> Config {
    let mut config = Config {
        name: "n1".parse().expect("a legal name"),
        listen: ([127, 0, 0, 1], 0).into(),
        secret: Some(SecretString::new("AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=")),
        mesh_listen: Some(MeshListen(([127, 0, 0, 1], 0).into())),
        data_dir: Some(data_dir.to_owned()),
        ..Config::default()
    };
    // Run everything on this thread, where the test can abort each task.
    config.client.shards = 1;
    config.traces.url = Some("http://127.0.0.1:9/".to_owned());
    config
}

/// Aborts all critical tasks of a node. Each abort must be reported.
async fn abort_each_task() {
    let directory = TempDir::new().expect("a directory");
    let config = config(directory.path());
    let environment = Environment::bind(&config).expect("free ports");
    let _node = Node::start(config, environment).await.expect("a node");
    let critical = tasks::critical_tasks();
    let mut unreported: BTreeSet<&str> = critical.iter().map(|(name, _)| *name).collect();
    for name in ["data", "link listener", "engine", "membership", "cluster state", "shard"] {
        assert!(unreported.contains(name), "{name} is missing in {unreported:?}");
    }
    for (_, task) in &critical {
        task.abort();
    }
    while !unreported.is_empty() {
        let failure = timeout(TIMEOUT, tasks::next_exit()).await;
        let failure =
            failure.unwrap_or_else(|_| panic!("no failure was reported for {unreported:?}"));
        unreported.remove(failure.name.as_str());
    }
}

/// Runs a node as `orbweb serve` does, aborts one of its tasks, and returns the node's error.
async fn error_after_abort(task_name: &str) -> String {
    let directory = TempDir::new().expect("a directory");
    let source = ConfigSource {
        load: Box::new(|| anyhow::bail!("this test never reloads")),
        set_log_level: Box::new(|_| Ok(())),
    };
    let abort_one = async {
        loop {
            if let Some((_, task)) =
                tasks::critical_tasks().iter().find(|(name, _)| *name == task_name)
            {
                return task.abort();
            }
            yield_now().await;
        }
    };
    let both = async {
        tokio::join!(run(config(directory.path()), source, InheritedSockets::from_env()), abort_one)
    };
    let (result, ()) = timeout(TIMEOUT, both).await.expect("the node exits in time");
    format!("{:#}", result.expect_err("a node can't run without this task"))
}

#[tokio::test]
async fn a_node_exits_if_one_of_its_critical_tasks_stops() {
    let error = LocalSet::new().run_until(error_after_abort("membership")).await;
    assert_eq!(error, r#"this node can't continue: its task "membership" has exited"#);
    LocalSet::new().run_until(abort_each_task()).await;
}
