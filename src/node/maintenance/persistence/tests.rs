//! Tests of persistence with a hanging disk, on a standalone node, and with a disk that can't be written.
use std::fs::{File, read_to_string};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use prometheus_client::registry::Registry;
use tempfile::tempdir;

use super::*;
use orbweb_api::KeyPlacement;
use orbweb_delivery::state_machine::Settings;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::time::Millis;
use orbweb_runtime::memory::Headroom;
use orbweb_slots::sessions::SessionSettings;
use orbweb_storage::DataDir;
use orbweb_storage::storage::{DiskFuture, DiskJob, FsStorage};

/// Delays all disk work by a minute.
#[derive(Debug)]
struct HangingStorage;

const HANG_DURATION: Duration = Duration::from_secs(60);

impl Storage for HangingStorage {
    fn open(&self, directory: &Path) -> Result<BoxedLogFiles, DataDirError> {
        Ok(Box::new(DataDir::open(directory)?))
    }

    fn run(&self, work: DiskJob) -> DiskFuture {
        Box::pin(async {
            sleep(HANG_DURATION).await;
            work();
        })
    }
}

fn handles(engine_sender: EngineSender, engine: EngineHandle) -> PersistenceHandles {
    PersistenceHandles {
        timer: Timer::default(),
        engine_sender,
        engine,
        flush_requested: Arc::default(),
        cluster_clock: Arc::default(),
        wall_clock: orbweb_protocol::time::wall_time,
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_write_is_reported_until_it_completes() {
    let dir = tempdir().expect("a temporary directory");
    let log = dir.path().join("log");
    let writer = File::create(&log).expect("the file can be created");
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
    let _guard = orbweb_testing::log_capture::start(subscriber);
    let config = Config { data_dir: Some(dir.path().join("data")), ..Config::default() };
    let (engine, mut calls) = EngineHandle::new();
    let (engine_sender, _mailbox) = EngineSender::channel();
    let opened =
        Persistence::open(&config, Arc::new(HangingStorage), handles(engine_sender, engine));
    let (persistence, loaded) =
        opened.expect("an unused directory").expect("`data_dir` is configured");
    let persistence = Arc::new(persistence);
    let shared = persistence.clone();
    let writing = tokio::spawn(async move {
        let records = vec![Record::ClusterTime { ms: 1 }];
        let write =
            |log: &mut DiskLog<_>| log.write(records, WriteTime::default(), &Members::default());
        shared.write(loaded.log, write).await.is_some()
    });

    // The engine is notified of the hang.
    let sessions = SessionSettings::default();
    let settings = Settings { slots: config.slots, copies: config.copies, sessions };
    let mut machine = StateMachine::new(Incarnation(1), settings, 1);
    machine.disk().set_sync_policy(sync_policy(&config));
    let started_at = Instant::now();
    let call = calls.recv().await.expect("the task is running");
    assert_eq!(started_at.elapsed(), HANG_THRESHOLD);
    call(&mut machine, Millis(0));
    assert_eq!(machine.usage().headroom, Headroom::DiskFailed, "nothing new can be acknowledged");
    let log_contains =
        |text: &str| read_to_string(&log).expect("the log file exists").contains(text);
    assert!(log_contains("data.hangs") && !log_contains("data.written_again"));
    assert!(
        persistence.health.blocking_error().is_some_and(|reason| reason.contains("`data_dir`"))
    );

    assert!(writing.await.expect("it doesn't panic"), "the write completes eventually");
    assert!(log_contains("data.written_again"));
    assert_eq!(persistence.health.blocking_error(), None);
}

#[tokio::test]
async fn a_standalone_node_ignores_the_members_in_its_data_directory() {
    let dir = tempdir().expect("a temporary directory");
    let config = Config { data_dir: Some(dir.path().join("data")), ..Config::default() };
    let open = || {
        let (engine_sender, _mailbox) = EngineSender::channel();
        let opened = Persistence::open(
            &config,
            Arc::new(FsStorage),
            handles(engine_sender, EngineHandle::new().0),
        );
        opened.expect("an unused directory").expect("`data_dir` is configured")
    };
    let (persistence, loaded) = open();
    let present: Vec<NodeName> = ["a", "b", "c"].map(|name| name.parse().expect("a name")).into();
    let members = Members { stable: present.clone(), last_known: present, ..Members::default() };
    assert!(
        persistence
            .write(loaded.log, move |log| {
                log.write(vec![Record::ClusterTime { ms: 1 }], WriteTime::default(), &members)
            })
            .await
            .is_some()
    );
    drop(persistence);
    let (_, loaded) = open();
    assert_eq!(loaded.on_disk.members, Members::default());
}

/// A node context with one other node, whose serving state the test controls.
struct FakePeer(AtomicBool);

#[async_trait]
impl NodeContext for FakePeer {
    async fn ready(&self) -> Result<(), Vec<String>> {
        Ok(())
    }

    fn report(&self) -> NodeReport {
        let id = NodeId { name: "n2".parse().expect("a name"), incarnation: Incarnation(2) };
        let serves = self.0.load(Ordering::Relaxed);
        let serving = if serves { ServingState::Degraded } else { ServingState::No };
        NodeReport {
            state: NodeState::Up,
            serving,
            ..NodeReport::unresponsive(id, String::new(), None)
        }
    }

    async fn cluster(&self) -> Vec<NodeReport> {
        vec![self.report()]
    }

    async fn locate(&self, _key: &str) -> KeyPlacement {
        unreachable!("the test never calls this")
    }

    fn metrics(&self) -> Arc<Registry> {
        Arc::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_write_joins_only_if_the_others_do_not_serve() {
    let (context, started_at) = (FakePeer(AtomicBool::new(true)), Instant::now());
    assert!(timeout(10 * OUTAGE_TIMEOUT, wait_for_outage(&context)).await.is_err());
    context.0.store(false, Ordering::Relaxed);
    wait_for_outage(&context).await;
    assert_eq!(started_at.elapsed(), 11 * OUTAGE_TIMEOUT);
}
