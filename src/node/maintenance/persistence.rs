//! Persists this node's data in `data_dir`, so that it survives an outage of all nodes at once.
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::node::maintenance::recovery::{
    CLOCK_SYNC_INTERVAL, Recovered, max_cluster_time, recover,
};
use orbweb_api::{NodeContext, NodeReport, NodeState, ServingState};
use orbweb_client::mailbox::EngineSender;
use orbweb_config::Config;
use orbweb_delivery::event::Event;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_engine::EngineHandle;
use orbweb_membership::{Command, MemberState, Snapshot, StoredMembers};
use orbweb_protocol::disk::{FORMAT, Members, Record, SegmentHeader, WriteTime};
use orbweb_protocol::identity::DiskId;
use orbweb_protocol::ids::{NodeName, Slot};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::tasks::lock;
use orbweb_runtime::timer::Timer;
use orbweb_slots::disk::SyncPolicy;
use orbweb_slots::replay::RecoveredState;
use orbweb_storage::cluster_clock::ClusterClock;
use orbweb_storage::health::DiskHealth;
use orbweb_storage::secret_fingerprints::SecretFingerprints;
use orbweb_storage::storage::{BoxedLogFiles, Storage};
use orbweb_storage::{DataDirError, contents, segment_path};
use orbweb_transport::{Peers, Secret};
use orbweb_wal::{DataDirContents, DiskLog, WriteError};

/// How often the cluster time is polled until this node is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// If the cluster time was off by more than this, all data on disk is rewritten.
const CLOCK_TOLERANCE_MS: u64 = 1_000;
/// How often the cluster time is written to disk when there are no other changes.
const CLOCK_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node writes the data for which nothing waits, such as a follower's publications. Until then, only one disk
/// has them.
const BACKGROUND_WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The initial and the maximum backoff after a failed write.
const RETRY_BACKOFF: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(30)];
/// A write that takes this long counts as slow. A request may wait for two writes, and times out after 4.5 s.
const SLOW_THRESHOLD: Duration = Duration::from_millis(1_500);
/// A write that takes this long counts as hung.
const HANG_THRESHOLD: Duration = Duration::from_secs(10);
/// A node that must persist before it acknowledges, but whose writes fail, still goes `up` if no other node has served
/// for this long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Restores the node's data from `data_dir` at startup, and journals changes to it afterwards.
pub(crate) struct Persistence {
    pub(crate) health: Arc<DiskHealth>,
    path: PathBuf,
    storage: Arc<dyn Storage>,
    /// How often data is written unless something waits for it.
    write_interval: Duration,
    /// The setting `data_wait`: how long to wait at startup for nodes whose data may be newer.
    wait_timeout: Duration,
    replication_factor: usize,
    wall_clock: WallClock,
    timer: Timer,
    engine_sender: EngineSender,
    engine: EngineHandle,
    /// Signals that an operation waits for the disk.
    flush_requested: Arc<Notify>,
    /// `None` until the state machines have the restored data, and after the node has stopped. The directory must not
    /// be modified then.
    log: Mutex<Option<DiskLog<BoxedLogFiles>>>,
    /// The members that were last written.
    saved_members: std::sync::Mutex<Members>,
}

/// The writer reads the members from `snapshots` and `peers`, and confirms a saved membership through `commands`.
pub(crate) struct MembershipHandle {
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) peers: Peers,
}

impl MembershipHandle {
    fn members_to_save(&self) -> Members {
        let reported = self.peers.member_addresses();
        self.snapshots.borrow().members_to_save(&reported)
    }
}

/// The parts of the node that [`Persistence`] works with.
pub(crate) struct PersistenceHandles {
    pub(crate) engine_sender: EngineSender,
    pub(crate) engine: EngineHandle,
    pub(crate) flush_requested: Arc<Notify>,
    pub(crate) cluster_clock: Arc<ClusterClock>,
    pub(crate) wall_clock: WallClock,
    pub(crate) timer: Timer,
}

/// The data and the write-ahead log files of the previous run.
pub(crate) struct LoadedData {
    pub(crate) on_disk: RecoveredState,
    log: DiskLog<BoxedLogFiles>,
    former_name: Option<NodeName>,
    /// Whether synced records were damaged.
    pub(crate) has_lost_records: bool,
}

impl LoadedData {
    /// The members with which membership starts.
    pub(crate) fn stored_members(&self) -> StoredMembers {
        StoredMembers {
            members: self.on_disk.members.clone(),
            former_name: self.former_name.clone(),
        }
    }
}

/// The write-ahead log, and the result of a write to it.
type WriteOutcome = (DiskLog<BoxedLogFiles>, Result<(), WriteError>);

/// The sync policy that the settings select.
pub(crate) fn sync_policy(config: &Config) -> SyncPolicy {
    match config.data_sync {
        _ if config.data_dir.is_none() => SyncPolicy::Periodic,
        None => SyncPolicy::BeforeAcknowledgement,
        Some(Duration::ZERO) => SyncPolicy::BeforeCommit,
        Some(_) => SyncPolicy::Periodic,
    }
}

impl Persistence {
    /// Opens the data directory, if one is configured, and loads the data of the previous run.
    pub(crate) fn open(
        config: &Config,
        storage: Arc<dyn Storage>,
        PersistenceHandles {
            engine_sender,
            engine,
            flush_requested,
            cluster_clock,
            wall_clock,
            timer,
        }: PersistenceHandles,
    ) -> Result<Option<(Self, LoadedData)>, DataDirError> {
        let Some(path) = &config.data_dir else { return Ok(None) };
        let mut files = storage.open(path)?;
        let mut contents =
            contents::load_for_cluster(&mut files, path, &config.cluster, config.slots)?;

        let secrets = [&config.secret, &config.previous_secret].into_iter().flatten();
        let secrets = secrets.filter_map(|secret| Secret::parse(secret.expose()).ok());
        let fingerprints = SecretFingerprints::new(secrets.map(|secret| secret.expose()));
        if !contents.is_blank() {
            storage.check_secret(path, &fingerprints)?;
        }
        storage.mark(path, &fingerprints);

        let DataDirContents { on_disk, headers, corrupt: damaged, has_lost_records, .. } =
            &mut contents;
        let former_name =
            headers.last().map(|header| header.node.clone()).filter(|it| *it != config.name);
        if former_name.is_some() {
            // The disk may be a copy, whose original has acknowledged more since.
            on_disk.mark_runs_incomplete();
            // Its former peers would take it in while the original is down, so it dials only its seeds.
            on_disk.members.addresses.clear();
        }
        on_disk.members.identity.disk.get_or_insert_with(|| DiskId(rand::random()));
        if config.mesh_address().is_none() {
            // The node is standalone, so its previous peers can't connect.
            (on_disk.members, on_disk.votes) = (Members::default(), None);
        }
        on_disk.require_membership_for_votes();
        let has_lost_records = *has_lost_records;
        for (number, damage) in damaged {
            tracing::warn!(file = %segment_path(path, *number).display(), %damage, records_lost = has_lost_records, "data.damaged");
        }
        let (cluster, node) = (config.cluster.clone(), config.name.clone());
        let header = SegmentHeader {
            format: FORMAT,
            cluster,
            slots: config.slots,
            node,
            cluster_time_ms: 0,
            first_file_of_run: 1,
        };
        let log = DiskLog::new(files, header, &contents)
            .map_err(|cause| DataDirError::Io { path: path.clone(), cause })?;

        let on_disk = contents.on_disk;
        let write_interval = match config.data_sync {
            None => BACKGROUND_WRITE_INTERVAL,
            Some(Duration::ZERO) => CLOCK_WRITE_INTERVAL,
            Some(interval) => interval,
        };
        let permitted_lag = config.data_sync.unwrap_or_default();
        let persistence = Self {
            health: Arc::new(DiskHealth::new(cluster_clock, permitted_lag, former_name.clone())),
            path: path.clone(),
            storage,
            write_interval,
            wait_timeout: config.data_wait,
            replication_factor: config.copies.into(),
            wall_clock,
            timer,
            engine_sender,
            engine,
            flush_requested,
            log: Mutex::default(),
            saved_members: on_disk.members.clone().into(),
        };
        Ok(Some((persistence, LoadedData { on_disk, log, former_name, has_lost_records })))
    }

    /// Waits for the nodes whose data may be newer, and then restores the loaded data into the state machines. From
    /// then on, these record the changes that must be written. Returns the node's next state.
    pub(crate) async fn restore(
        &self,
        loaded: LoadedData,
        context: Arc<dyn NodeContext>,
        snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
    ) -> MemberState {
        let LoadedData { on_disk, log, .. } = loaded;
        let verdict =
            || snapshots.as_ref().map(|it| it.borrow().quorum.clone()).unwrap_or_default();
        let Recovered { mut on_disk, state, peer_unix_ms } = recover(
            on_disk,
            context,
            &self.health,
            self.wait_timeout,
            self.replication_factor,
            verdict,
        )
        .await;
        let ahead_ms = peer_unix_ms.map_or(0, |peer| self.now().unix_ms.saturating_sub(peer));
        self.health.record_sync(on_disk.cluster_time_ms, 0);

        if let Some(votes) = on_disk.votes.take() {
            let stopped_cleanly = on_disk.stopped_cleanly;
            let restore = move |machine: &mut StateMachine, now| {
                machine.disk().restore_votes(&votes, stopped_cleanly, now);
            };
            self.engine.call(restore).await;
        }
        for (slot, on_disk) in on_disk.into_slots() {
            let mut rest = Some(on_disk);
            while let Some(on_disk) = rest {
                let unix_ms = self.now().unix_ms.saturating_sub(ahead_ms);
                let restore = move |machine: &mut StateMachine, now| {
                    machine.disk().restore_step(slot, on_disk, now, unix_ms)
                };
                let Some(next) = self.engine.call(restore).await else { return state };
                rest = next;
            }
        }
        let logged_slots = log.slots();
        self.engine.call(move |machine, _| machine.disk().enable_journal(logged_slots)).await;
        *self.log.lock().await = Some(log);
        state
    }

    /// Waits until this node may go `up`. A node that acknowledges only persisted data and can't write would take slots
    /// from nodes that can. If those are too few to serve, it goes `up` anyway, because it can still serve reads.
    pub(crate) async fn wait_until_may_go_up(&self, context: Arc<dyn NodeContext>) {
        tokio::select! {
            () = self.health.wait_until_writable() => {}
            () = wait_for_outage(&*context) => {}
        }
    }

    /// Writes and syncs changes until the node stops.
    pub(crate) async fn journal(
        self: Arc<Self>,
        context: Arc<dyn NodeContext>,
        membership: Option<MembershipHandle>,
    ) {
        // Cancel-safe, and never returns.
        tokio::select! {
            () = self.sync_cluster_time(context) => {}
            () = self.write_loop(membership) => {}
        }
    }

    async fn write_loop(&self, mut membership: Option<MembershipHandle>) {
        let mut ticker = self.timer.ticker(self.write_interval);
        let mut backoff = RETRY_BACKOFF[0];
        let mut clock_written_at = Instant::now();
        loop {
            let saved = lock(&self.saved_members).membership.clone();
            let membership_changes = async {
                let snapshots = &mut membership.as_mut()?.snapshots;
                let changed = snapshots.wait_for(|snapshot| snapshot.membership_to_save != saved);
                changed.await.ok().map(drop)
            };
            tokio::select! {
                _ = ticker.tick() => {}
                () = self.flush_requested.notified() => {}
                Some(()) = membership_changes => {}
            }
            let members =
                membership.as_ref().map(MembershipHandle::members_to_save).unwrap_or_default();
            let mut log = self.log.lock().await;
            let Some(open_log) = log.take() else { return };
            let is_changed = members.membership != saved;
            let write_clock = is_changed || clock_written_at.elapsed() >= CLOCK_WRITE_INTERVAL;
            let Some((open_log, written)) =
                self.write_all(open_log, members.clone(), write_clock).await
            else {
                return;
            };
            if written.is_ok() {
                lock(&self.saved_members).clone_from(&members);
            }
            *log = Some(open_log);
            drop(log);
            clock_written_at = if write_clock { Instant::now() } else { clock_written_at };
            match written {
                Ok(()) => {
                    backoff = RETRY_BACKOFF[0];
                    if is_changed && let Some(MembershipHandle { commands, .. }) = &membership {
                        let _stopped = commands.send(Command::Saved(members.membership)).await;
                    }
                }
                Err(WriteError { cause, .. }) => {
                    tracing::error!(error = %cause, again_in = ?backoff, "data.failed");
                    sleep(backoff).await;
                    backoff = (2 * backoff).min(RETRY_BACKOFF[1]);
                }
            }
        }
    }

    /// Writes all pending changes. Returns `None` if the engine has stopped.
    async fn write_all(
        &self,
        mut log: DiskLog<BoxedLogFiles>,
        members: Members,
        mut write_clock: bool,
    ) -> Option<WriteOutcome> {
        loop {
            // After this write, the disk has at least everything that the node had at this cluster time.
            let time @ WriteTime { cluster_time_ms, .. } = self.now();
            let priority_slots = log.priority_slots();
            let taken = self.engine.call(move |machine, now| {
                (machine.disk().take_batch(now, &priority_slots), machine.usage().stored_bytes)
            });
            let (batch, live_bytes) = taken.await?;
            log.set_live_bytes(live_bytes);
            log.set_large_slots(&batch.large_slots);
            if batch.is_compacting {
                self.flush_requested.notify_one();
            }
            let (has_more, number, has_waiters) = (batch.has_more, batch.number, batch.has_waiters);
            if !batch.is_empty() || write_clock {
                let members = members.clone();
                let write = move |log: &mut DiskLog<_>| match batch.is_relied_on {
                    true => log.write(batch.into_records(), time, &members),
                    false => log.write_unlisted(batch.into_records(), time, &members),
                };
                let (open_log, written) = self.write(log, write).await?;
                log = open_log;
                if let Err(WriteError { slots, cause }) = written {
                    let mark_unwritten = move |machine: &mut StateMachine, _| {
                        machine.disk().record_write_failure(number, slots);
                    };
                    self.engine.call(mark_unwritten).await?;
                    return Some((log, Err(WriteError { slots: vec![], cause })));
                }
            }
            if has_waiters {
                self.engine_sender.push(Event::JournalSynced(number)).await.ok()?;
            }
            // These slots are written in the next round, so that a wrong estimate can't keep the disk busy.
            self.compact(log.slots_to_compact(cluster_time_ms)).await?;
            if !has_more {
                self.health.record_sync(cluster_time_ms, log.written_bytes());
                return Some((log, Ok(())));
            }
            write_clock = false;
        }
    }

    fn now(&self) -> WriteTime {
        WriteTime {
            cluster_time_ms: self.health.clock.now_ms(),
            unix_ms: (self.wall_clock)().as_millis() as u64,
        }
    }

    async fn compact(&self, slots: Vec<Slot>) -> Option<()> {
        if slots.is_empty() {
            return Some(());
        }
        self.engine.call(move |machine, _| machine.disk().compact(slots)).await
    }

    /// Adopts the cluster time of the other nodes. A node with a new disk joins without knowing it, and two clusters
    /// that merge may have different cluster times.
    async fn sync_cluster_time(&self, context: Arc<dyn NodeContext>) {
        let mut ready = false;
        loop {
            ready = ready || context.ready().await.is_ok();
            if let Some(cluster_time_ms) = max_cluster_time(&*context).await {
                self.health.clock.resume();
                if self.health.clock.advance_to(cluster_time_ms) > CLOCK_TOLERANCE_MS {
                    // Relative to the new cluster time, everything on disk would look too old.
                    let rewrite_all = |machine: &mut StateMachine, _| {
                        machine.disk().enable_journal([]);
                    };
                    self.engine.call(rewrite_all).await;
                }
            }
            sleep(if ready { CLOCK_SYNC_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Writes the remaining changes and closes the write-ahead log. `members` are the current nodes. A failed write is
    /// an error unless they have all the data (`handed_over`). Does nothing if the node is stopped while it still waits
    /// for other nodes.
    pub(crate) async fn stop(
        &self,
        members: BTreeSet<NodeName>,
        handed_over: bool,
    ) -> Result<(), DataDirError> {
        let Some(log) = self.log.lock().await.take() else { return Ok(()) };
        let members = Members {
            last_known: members.into_iter().collect(),
            ..lock(&self.saved_members).clone()
        };
        self.engine.call(|machine, _| machine.disk().close()).await;
        let Some((log, mut written)) = self.write_all(log, members.clone(), false).await else {
            return Ok(());
        };
        if written.is_ok() {
            let time = self.now();
            let end =
                move |log: &mut DiskLog<_>| log.write(vec![Record::CleanShutdown], time, &members);
            let result = self.write(log, end).await;
            written = result.map_or(Ok(()), |(_, result)| result);
        }
        let Err(WriteError { cause, .. }) = written else { return Ok(()) };
        tracing::error!(error = %cause, "data.failed");
        if handed_over {
            return Ok(());
        }
        Err(DataDirError::Incomplete { path: self.path.clone(), cause })
    }

    /// Runs a write on a thread that may block. Returns `None` if the runtime shuts down.
    async fn write(
        &self,
        mut log: DiskLog<BoxedLogFiles>,
        write: impl FnOnce(&mut DiskLog<BoxedLogFiles>) -> Result<(), WriteError> + Send + 'static,
    ) -> Option<WriteOutcome> {
        let (sender, receiver) = oneshot::channel();
        let (started_at, bytes_before) = (tokio::time::Instant::now(), log.written_bytes());
        let job = move || {
            let written = write(&mut log);
            let _closed = sender.send((log, written));
        };
        let mut done = self.storage.run(Box::new(job));
        let is_slow = timeout(SLOW_THRESHOLD, &mut done).await.is_err();
        self.health.set_slow(is_slow);
        if is_slow && timeout(HANG_THRESHOLD - SLOW_THRESHOLD, &mut done).await.is_err() {
            tracing::error!(after = ?HANG_THRESHOLD, "data.hangs");
            self.health.record_hang();
            self.engine.call(|machine, _| machine.disk().record_stall()).await;
            done.await;
        }
        let (log, written) = receiver.await.ok()?;
        self.health.record_write(log.written_bytes() - bytes_before, started_at.elapsed());
        match &written {
            Ok(()) if self.health.record_success() => tracing::info!("data.written_again"),
            Ok(()) => {}
            Err(WriteError { cause, .. }) => self.health.record_failure(cause),
        }
        Some((log, written))
    }
}

/// Waits until no node has served for [`OUTAGE_TIMEOUT`].
async fn wait_for_outage(context: &dyn NodeContext) {
    let serves =
        |node: &NodeReport| node.state == NodeState::Up && node.serving != ServingState::No;
    let mut since = Instant::now();
    while since.elapsed() < OUTAGE_TIMEOUT {
        sleep(CLOCK_WRITE_INTERVAL).await;
        if context.cluster().await.iter().any(serves) {
            since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests;

/// Returns the names of all current members, including the leaving ones.
pub(crate) fn member_names(snapshot: &Snapshot) -> BTreeSet<NodeName> {
    snapshot.members.iter().map(|member| member.id.name.clone()).collect()
}
