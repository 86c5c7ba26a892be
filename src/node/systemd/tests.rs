//! The service manager is a socket of the test.
use async_trait::async_trait;
use prometheus_client::registry::Registry;
use serde_json::json;

use super::*;
use crate::api::{Located, NodeFacts, NodeReport};

/// A node that waits for the rest of its cluster.
struct Lonely;

#[async_trait]
impl NodeFacts for Lonely {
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

    async fn locate(&self, _: &str) -> Located {
        unreachable!("a service manager never asks for an owner")
    }

    fn metrics(&self) -> Arc<Registry> {
        Arc::default()
    }
}

/// A service manager at this address, and the service that a node finds by it.
fn meet(name: &OsStr, address: &SocketAddr, more: &[(&str, &str)]) -> (UnixDatagram, Service) {
    let manager = std::os::unix::net::UnixDatagram::bind_addr(address).expect("a free address");
    manager.set_nonblocking(true).expect("a socket");
    let variable = |wanted: &str| match wanted {
        "NOTIFY_SOCKET" => Some(name.to_owned()),
        _ => more.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value.into()),
    };
    (UnixDatagram::from_std(manager).expect("a socket"), Service::find(variable))
}

fn meet_at_path(more: &[(&str, &str)]) -> (UnixDatagram, Service) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("notify");
    // The socket stays when its name is gone.
    meet(path.as_os_str(), &SocketAddr::from_pathname(&path).expect("a short path"), more)
}

async fn heard(manager: &UnixDatagram) -> String {
    let mut message = [0; 256];
    let len = timeout(Duration::from_secs(20), manager.recv(&mut message)).await;
    let len = len.expect("a message in time").expect("a message");
    String::from_utf8(message[..len].to_vec()).expect("text")
}

#[tokio::test]
async fn messages_reach_paths() {
    let (manager, service) = meet_at_path(&[]);
    service.stopping().await;
    assert_eq!(heard(&manager).await, "STOPPING=1");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn messages_reach_abstract_names() {
    let name = format!("orbweb-test-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let (manager, service) = meet(format!("@{name}").as_ref(), &address, &[]);
    service.stopping().await;
    assert_eq!(heard(&manager).await, "STOPPING=1");
}

#[tokio::test]
async fn a_reload_is_told_with_its_time_once_the_node_is_ready() {
    let (manager, service) = meet_at_path(&[]);
    service.reload(async {}).await;
    service.ready.store(true, Ordering::Relaxed);
    service.reload(async {}).await;
    let begun = heard(&manager).await;
    let time = begun.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").expect("the first message");
    assert!(time.parse::<u64>().is_ok_and(|time| time > 0), "{time}");
    assert_eq!(heard(&manager).await, "READY=1");
}

#[tokio::test(start_paused = true)]
async fn a_start_does_not_wait_for_nodes_that_are_started_after_it() {
    let (manager, service) = meet_at_path(&[]);
    let node = Vitals { facts: Arc::new(Lonely), snapshots: None, engine: Arc::default() };
    let began = Instant::now();
    let messages = async {
        let why = "STATUS=isn't ready: joining; sees too few nodes to serve";
        assert_eq!(heard(&manager).await, why);
        assert_eq!(heard(&manager).await, format!("READY=1\n{why}"));
    };
    tokio::select! {
        () = service.show(&node) => unreachable!("it never ends"),
        () = messages => {}
    }
    assert_eq!(began.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn signs_of_life_end_with_those_of_the_engine() {
    let (manager, service) = meet_at_path(&[("WATCHDOG_USEC", "4000000")]);
    let engine = ArcSwap::from_pointee(CoreStatus::default());
    let signs = async |alive: bool| {
        let steps = async {
            for _ in 0..40 {
                sleep(Duration::from_millis(100)).await;
                if alive {
                    engine.store(Arc::default());
                }
            }
        };
        tokio::select! {
            () = service.give_signs(&engine) => unreachable!("it never ends"),
            () = steps => {}
        }
        std::iter::from_fn(|| manager.try_recv(&mut [0; 64]).ok()).count()
    };
    assert!((3..=4).contains(&signs(true).await));
    assert_eq!(signs(false).await, 0);
}

#[tokio::test]
async fn only_the_process_that_is_watched_gives_signs() {
    let found = |values: &[(&str, &str)]| {
        let value = |wanted: &str| values.iter().find(|(name, _)| *name == wanted);
        watchdog(|name| value(name).map(|(_, value)| value.into()))
    };
    let (own, usec) = (std::process::id().to_string(), ("WATCHDOG_USEC", "3000000"));
    assert_eq!(found(&[usec]), Some(Duration::from_secs(3)));
    assert_eq!(found(&[usec, ("WATCHDOG_PID", own.as_str())]), Some(Duration::from_secs(3)));
    assert_eq!(found(&[usec, ("WATCHDOG_PID", "1")]), None);
    for none in ["0", "", "soon"] {
        assert_eq!(found(&[("WATCHDOG_USEC", none)]), None);
    }
}

#[tokio::test]
async fn a_node_runs_without_a_service_manager() {
    assert!(!Service::find(|_| None).tell("READY=1").await);
    let service = Service::find(|name| (name == "NOTIFY_SOCKET").then(|| "/nowhere/at-all".into()));
    assert!(!service.tell("READY=1").await);
}
