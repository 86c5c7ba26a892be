//! A disk that doesn't return from a write.
use std::fs::{File, read_to_string};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use prometheus_client::registry::Registry;
use tempfile::tempdir;

use super::*;
use crate::api::Located;
use crate::data_dir::Folder;
use crate::data_dir::storage::{DiskDone, DiskWork, Folders};
use crate::delivery::core::Settings;
use crate::memory::Headroom;
use crate::ownership::attendance::Sessions;
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::time::Millis;

/// Does everything after a minute.
#[derive(Debug)]
struct Hanging;

const HANGS: Duration = Duration::from_secs(60);

impl Storage for Hanging {
    fn open(&self, folder: &Path) -> Result<AnyFiles, DataDirError> {
        Ok(Box::new(Folder::open(folder)?))
    }

    fn run(&self, work: DiskWork) -> DiskDone {
        Box::pin(async {
            sleep(HANGS).await;
            work();
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_hangs_is_told_until_it_is_done() {
    let place = tempdir().expect("a folder for tests");
    let log = place.path().join("log");
    let writer = File::create(&log).expect("there is room");
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
    let _guard = crate::log_capture::start(subscriber);
    let config = Config {
        data_dir: Some(place.path().join("data")),
        data_sync: Duration::ZERO,
        ..Config::default()
    };
    let (visitor, mut visits) = Visitor::new();
    let (core, _mailbox) = CoreSender::channel();
    let opened = Data::open(
        (&config, Arc::new(Hanging)),
        (core, visitor),
        Arc::default(),
        (Arc::default(), Arc::default()),
    );
    let (data, left) = opened.expect("a folder of our own").expect("it is configured");
    let data = Arc::new(data);
    let writes = data.clone();
    let writing = tokio::spawn(async move {
        let records = || vec![Record::Lived { ms: 1 }];
        writes.write(left.log, records, 1, Members::default()).await.is_some()
    });

    // The engine hears of it.
    let sessions = Sessions::default();
    let settings = Settings { slots: config.slots, copies: config.copies, sessions };
    let mut cores = Core::new(Incarnation(1), settings, 1);
    cores.disk().wait();
    let began = Instant::now();
    let visit = visits.recv().await.expect("the task lives");
    assert_eq!(began.elapsed(), HANGS_AFTER);
    visit(&mut cores, Millis(0));
    assert_eq!(cores.usage().room, Headroom::NoDisk, "nothing new can be acknowledged");
    let says = |what: &str| read_to_string(&log).expect("it is there").contains(what);
    assert!(says("data.hangs") && !says("data.written_again"));
    assert!(data.health.hinders().is_some_and(|why| why.contains("`data_dir`")));

    assert!(writing.await.expect("it doesn't panic"), "it is done after all");
    assert!(says("data.written_again"));
    assert_eq!(data.health.hinders(), None);
}

#[tokio::test]
async fn a_node_without_a_mesh_waits_for_none_that_its_folder_names() {
    let place = tempdir().expect("a folder for tests");
    let config = Config { data_dir: Some(place.path().join("data")), ..Config::default() };
    let open = || {
        let (core, _mailbox) = CoreSender::channel();
        let opened = Data::open(
            (&config, Arc::new(Folders)),
            (core, Visitor::new().0),
            Arc::default(),
            (Arc::default(), Arc::default()),
        );
        opened.expect("a folder of our own").expect("it is configured")
    };
    let (data, left) = open();
    let there: Vec<NodeName> = ["a", "b", "c"].map(|name| name.parse().expect("a name")).into();
    let members = Members { stable: there.clone(), there };
    assert!(data.write(left.log, || vec![Record::Lived { ms: 1 }], 1, members).await.is_some());
    drop(data);
    let (_, left) = open();
    assert_eq!(left.kept.members, Members::default());
}

/// Knows of one other node, which serves or not.
struct Other(AtomicBool);

#[async_trait]
impl NodeFacts for Other {
    async fn ready(&self) -> Result<(), Vec<String>> {
        Ok(())
    }

    fn report(&self) -> NodeReport {
        let id = NodeId { name: "n2".parse().expect("a name"), incarnation: Incarnation(2) };
        let serves = self.0.load(Ordering::Relaxed);
        let serving = if serves { ServingState::Degraded } else { ServingState::No };
        NodeReport { state: NodeState::Up, serving, ..NodeReport::silent(id, String::new(), None) }
    }

    async fn cluster(&self) -> Vec<NodeReport> {
        vec![self.report()]
    }

    async fn locate(&self, _key: &str) -> Located {
        unreachable!("nobody asks")
    }

    fn metrics(&self) -> Arc<Registry> {
        Arc::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_can_not_write_joins_only_if_the_others_do_not_serve() {
    let (facts, began) = (Other(AtomicBool::new(true)), Instant::now());
    assert!(timeout(10 * UNSERVED, unserved(&facts)).await.is_err());
    facts.0.store(false, Ordering::Relaxed);
    unserved(&facts).await;
    assert_eq!(began.elapsed(), 11 * UNSERVED);
}
