//! Tests of the systemd notifications. A socket of the test stands in for the service manager.
use async_trait::async_trait;
use prometheus_client::registry::Registry;
use serde_json::json;

use super::*;
use orbweb_api::{KeyPlacement, NodeContext, NodeReport};

/// A node that waits for the rest of its cluster.
struct JoiningNode;

#[async_trait]
impl NodeContext for JoiningNode {
    async fn ready(&self) -> Result<(), Vec<String>> {
        Err(vec!["joining".to_owned(), "sees too few nodes to serve".to_owned()])
    }

    fn report(&self) -> NodeReport {
        let report = json!({
            "name": "n1", "incarnation": "1a2b3c4d000000000000000000000001", "state": "joining",
            "serving": "no", "client_url": "http://n1:8000", "link_address": null, "slots_owned": 0,
            "slots_claiming": 0, "links": 0, "connections": 0, "uptime_s": 1, "version": "0.1.0",
            "view_hash": "",
        });
        serde_json::from_value(report).expect("a report")
    }

    async fn cluster(&self) -> Vec<NodeReport> {
        vec![self.report()]
    }

    async fn locate(&self, _: &str) -> KeyPlacement {
        unreachable!("a service manager never asks for an owner")
    }

    fn metrics(&self) -> Arc<Registry> {
        Arc::default()
    }
}

/// Binds a fake service manager at this address. Returns it, and a notifier that is connected to it.
fn fixture(
    name: &OsStr,
    address: &SocketAddr,
    extra_env: &[(&str, &str)],
) -> (UnixDatagram, SystemdNotifier) {
    let manager = std::os::unix::net::UnixDatagram::bind_addr(address).expect("a free address");
    manager.set_nonblocking(true).expect("a socket");
    let get_env = |requested: &str| match requested {
        "NOTIFY_SOCKET" => Some(name.to_owned()),
        _ => extra_env.iter().find(|(name, _)| *name == requested).map(|(_, value)| value.into()),
    };
    (UnixDatagram::from_std(manager).expect("a socket"), SystemdNotifier::from_env(get_env))
}

fn fixture_at_path(extra_env: &[(&str, &str)]) -> (UnixDatagram, SystemdNotifier) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify");
    // The connected socket keeps working after its path is removed.
    fixture(path.as_os_str(), &SocketAddr::from_pathname(&path).expect("a short path"), extra_env)
}

async fn recv_message(manager: &UnixDatagram) -> String {
    let mut message = [0; 256];
    let len = timeout(Duration::from_secs(20), manager.recv(&mut message)).await;
    let len = len.expect("a message in time").expect("a message");
    String::from_utf8(message[..len].to_vec()).expect("text")
}

#[tokio::test]
async fn messages_reach_a_socket_by_path() {
    let (manager, notifier) = fixture_at_path(&[]);
    notifier.stopping().await;
    assert_eq!(recv_message(&manager).await, "STOPPING=1");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn messages_reach_a_socket_by_abstract_name() {
    let name = format!("orbweb-test-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let (manager, notifier) = fixture(format!("@{name}").as_ref(), &address, &[]);
    notifier.stopping().await;
    assert_eq!(recv_message(&manager).await, "STOPPING=1");
}

#[tokio::test]
async fn a_reload_is_reported_with_a_timestamp_once_the_node_is_ready() {
    let (manager, notifier) = fixture_at_path(&[]);
    notifier.reload(async {}).await;
    notifier.ready.store(true, Ordering::Relaxed);
    notifier.reload(async {}).await;
    let reloading = recv_message(&manager).await;
    let time = reloading.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").expect("the first message");
    assert!(time.parse::<u64>().is_ok_and(|time| time > 0), "{time}");
    assert_eq!(recv_message(&manager).await, "READY=1");
}

#[tokio::test(start_paused = true)]
async fn startup_does_not_wait_for_nodes_that_are_started_later() {
    let (manager, notifier) = fixture_at_path(&[]);
    let node =
        ServiceStatus { context: Arc::new(JoiningNode), snapshots: None, engine: Arc::default() };
    let started_at = Instant::now();
    let messages = async {
        let status = "STATUS=isn't ready: joining; sees too few nodes to serve";
        assert_eq!(recv_message(&manager).await, status);
        assert_eq!(recv_message(&manager).await, format!("READY=1\n{status}"));
    };
    tokio::select! {
        () = notifier.report_status(&node) => unreachable!("it never returns"),
        () = messages => {}
    }
    assert_eq!(started_at.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn watchdog_pings_stop_when_the_engine_stalls() {
    let (manager, notifier) = fixture_at_path(&[("WATCHDOG_USEC", "4000000")]);
    let engine = ArcSwap::from_pointee(StateMachineStatus::default());
    let count_pings = async |alive: bool| {
        let steps = async {
            for _ in 0..40 {
                sleep(Duration::from_millis(100)).await;
                if alive {
                    engine.store(Arc::default());
                }
            }
        };
        tokio::select! {
            () = notifier.ping_watchdog(&engine) => unreachable!("it never returns"),
            () = steps => {}
        }
        std::iter::from_fn(|| manager.try_recv(&mut [0; 64]).ok()).count()
    };
    assert!((3..=4).contains(&count_pings(true).await));
    assert_eq!(count_pings(false).await, 0);
}

#[tokio::test]
async fn only_the_watched_process_pings_the_watchdog() {
    let timeout_for = |values: &[(&str, &str)]| {
        let value = |requested: &str| values.iter().find(|(name, _)| *name == requested);
        read_watchdog_timeout(|name| value(name).map(|(_, value)| value.into()))
    };
    let (own, usec) = (std::process::id().to_string(), ("WATCHDOG_USEC", "3000000"));
    assert_eq!(timeout_for(&[usec]), Some(Duration::from_secs(3)));
    assert_eq!(timeout_for(&[usec, ("WATCHDOG_PID", own.as_str())]), Some(Duration::from_secs(3)));
    assert_eq!(timeout_for(&[usec, ("WATCHDOG_PID", "1")]), None);
    for invalid in ["0", "", "soon"] {
        assert_eq!(timeout_for(&[("WATCHDOG_USEC", invalid)]), None);
    }
}

#[tokio::test]
async fn a_node_runs_without_a_service_manager() {
    assert!(!SystemdNotifier::from_env(|_| None).notify("READY=1").await);
    let notifier = SystemdNotifier::from_env(|name| {
        (name == "NOTIFY_SOCKET").then(|| "/nowhere/at-all".into())
    });
    assert!(!notifier.notify("READY=1").await);
}
