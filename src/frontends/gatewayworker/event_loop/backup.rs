//! Sends updates about the local clients to the backup node, and detects the death of nodes that this one backs up;
//! see [`crate::backup`].
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::writes::PendingWrites;
use super::{EventLoop, EventLoopRef};
use crate::backup::{BackupAction, BackupSender, BackupStore, BackupUpdate, Cluster};
use crate::envelope::Envelope;
use crate::resume::Checkpoint;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::tasks;

/// How long another node may take to respond.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Changes within this time are batched into one update.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// The same with checkpoints. After a crash, a client gets the messages again that it has confirmed within this time.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(5);
/// Initial backoff before an update that wasn't accepted is retried; it doubles each time. A node that has just joined
/// may not know this one yet.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Interval between checks for dead nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The updates to this node's backup node, and the signals that tasks wait on.
#[derive(Default)]
pub(super) struct BackupUpdates {
    sender: BackupSender,
    /// Notified when there is something to send.
    changed: Rc<Notify>,
    /// Notified when an update was answered or has timed out.
    responded: Rc<Notify>,
}

impl BackupUpdates {
    /// Schedules an update about this client.
    pub(super) fn mark_dirty(&mut self, client: u32) {
        if self.sender.mark_dirty(client) {
            self.changed.notify_one();
        }
    }

    /// Schedules an update about this client's checkpoint.
    pub(super) fn mark_checkpoint(&mut self, client: u32) {
        if self.sender.mark_checkpoint(client) {
            self.changed.notify_one();
        }
    }
}

/// The clients of the nodes that this node backs up.
#[derive(Default)]
pub(super) struct Backups {
    pub(super) store: BackupStore,
    /// Notified when the membership changes.
    pub(super) cluster_changed: Rc<Notify>,
    /// Their memory use, as last accounted.
    accounted_bytes: usize,
}

impl Backups {
    /// Applies a node's update. Returns false if the node must start a full sync.
    fn handle_update(
        &mut self,
        from: Incarnation,
        update: BackupUpdate,
        writes: &mut PendingWrites,
    ) -> bool {
        let sessions: usize = update.updated.iter().map(|backup| backup.session.len()).sum();
        let clients = update.updated.len();
        // An update that only removes clients frees memory.
        let has_capacity = update.updated.is_empty() || writes.has_capacity(0);
        let stored = has_capacity && self.store.handle_update(from, update);
        if stored {
            tracing::debug!(%from, clients, sessions, "gatewayworker.kept");
        } else {
            tracing::debug!(%from, clients, sessions, "gatewayworker.not_kept");
        }
        writes.account(&mut self.accounted_bytes, self.store.bytes());
        stored
    }
}

/// Keeps the backup node up to date.
pub(crate) async fn send_backup_updates(
    event_loop: EventLoopRef,
    local_node: Incarnation,
    mut cluster: watch::Receiver<Cluster>,
) {
    let changed = event_loop.borrow().backup_updates.changed.clone();
    let mut backoff = RETRY_BACKOFF;
    loop {
        let next = event_loop.borrow_mut().next_update(&cluster.borrow_and_update(), local_node);
        if let Some((to, update)) = next {
            let envelope = |request_id| Envelope::Update { request_id, update };
            let accepted = request(&event_loop, to, envelope).await == Some(true);
            event_loop.borrow_mut().handle_update_response(to, accepted);
            if accepted {
                backoff = RETRY_BACKOFF;
            } else {
                // That node may have failed, which membership will soon detect.
                sleep(backoff).await;
                backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
            }
            continue;
        }
        let delay = if event_loop.borrow().resumes() { CHECKPOINT_DELAY } else { BATCH_DELAY };
        // Both arms are cancel-safe.
        tokio::select! {
            () = changed.notified() => sleep(delay).await,
            // On a standalone node the membership never changes, and the sender is dropped.
            Ok(()) = cluster.changed() => {}
        }
    }
}

/// Waits until the backup node knows of all changes to clients.
pub(crate) async fn backup_synced(event_loop: &EventLoopRef) {
    let responded = event_loop.borrow().backup_updates.responded.clone();
    while !event_loop.borrow().backup_updates.sender.is_synced() {
        responded.notified().await;
    }
}

/// Sends a request to another node, and returns its response; `None` on timeout or if it can't be sent.
async fn request(
    event_loop: &EventLoopRef,
    to: Incarnation,
    envelope: impl FnOnce(u64) -> Envelope,
) -> Option<bool> {
    let response = event_loop.borrow().rpc.request(to, envelope);
    timeout(RESPONSE_TIMEOUT, response).await.ok()?
}

/// Detects dead nodes, and starts the reports about their clients.
pub(crate) async fn watch_for_dead_nodes(event_loop: EventLoopRef) {
    let cluster_changed = event_loop.borrow().backups.cluster_changed.clone();
    loop {
        let actions = {
            let EventLoop { backups, writes, roster, local_node, .. } =
                &mut *event_loop.borrow_mut();
            let actions = backups.store.poll(roster, *local_node, Instant::now());
            writes.account(&mut backups.accounted_bytes, backups.store.bytes());
            actions
        };

        for (dead, action) in actions {
            match action {
                BackupAction::Wait => {}
                BackupAction::RequestVotes(nodes, generation) => {
                    for node in nodes {
                        tasks::local::spawn_background(
                            "GatewayWorker close approval",
                            request_vote(event_loop.clone(), node, dead, generation),
                        );
                    }
                }
                BackupAction::SendCloseEvents(address, clients) => {
                    tracing::info!(node = %address, clients = clients.len(), "gatewayworker.node_died");
                    event_loop.borrow_mut().reports.start(dead, address, clients, Instant::now());
                }
            }
        }
        let _timed_out = timeout(POLL_INTERVAL, cluster_changed.notified()).await;
    }
}

async fn request_vote(
    event_loop: EventLoopRef,
    node: Incarnation,
    dead: Incarnation,
    generation: u64,
) {
    let envelope = |request_id| Envelope::Died { request_id, node: dead, generation };
    if let Some(is_granted) = request(&event_loop, node, envelope).await {
        event_loop.borrow_mut().backups.store.handle_vote(node, dead, generation, is_granted);
    }
}

impl EventLoop {
    fn next_update(
        &mut self,
        cluster: &Cluster,
        local_node: Incarnation,
    ) -> Option<(Incarnation, BackupUpdate)> {
        let resumes = self.resumes();
        let Self { backup_updates, clients, directory, settings, outage, bridge, .. } = self;
        let ids = clients.by_id.keys().chain(outage.closed_clients.keys()).copied();
        backup_updates.sender.set_cluster(cluster, local_node, ids);
        let (to, mut update) = backup_updates.sender.next_update(settings.node_address, |id| {
            let Some(client) = clients.by_id.get(&id).filter(|client| client.connect_event_sent)
            else {
                return outage.closed_clients.get(&id).cloned();
            };
            Some(client.to_backup(directory, settings))
        })?;

        backup_updates.sender.add_checkpoints(&mut update, |id| {
            let client = clients.by_id.get(&id)?;
            let reader = bridge.as_ref().and_then(|bridge| bridge.readers.get(&id));
            let position = reader.and_then(|reader| reader.receipt.confirmed());
            let is_resumable = resumes && client.is_open() && directory.user(id).is_some();
            is_resumable.then_some(Checkpoint { device: client.device, position })
        });
        Some((to, update))
    }

    fn handle_update_response(&mut self, from: Incarnation, accepted: bool) {
        let ids = self.clients.by_id.keys().chain(self.outage.closed_clients.keys()).copied();
        self.backup_updates.sender.handle_response(from, accepted, ids);
        self.backup_updates.responded.notify_one();
    }

    /// Handles an envelope from another node, and responds if it is a request.
    pub(crate) fn handle_envelope(&mut self, from: Incarnation, envelope: &[u8]) {
        self.writes.batching.record_input();
        let (request_id, accepted) = match Envelope::decode(envelope) {
            Ok(Envelope::Packet(packet)) => return self.handle_peer_packet(from, packet),
            Ok(Envelope::CloseReport(message)) => {
                return self.advance_reports(Some((from, message)));
            }
            Ok(Envelope::Update { request_id, update }) => {
                (request_id, self.backups.handle_update(from, update, &mut self.writes))
            }
            Ok(Envelope::Died { request_id, node, generation }) => {
                (request_id, self.backups.store.handle_vote_request(node, generation))
            }
            Ok(Envelope::ResumeRequest { request_id, request }) => {
                let response = self.handle_resume_request(request);
                self.rpc.send(from, Envelope::ResumeResponse { request_id, response }.encode());
                return;
            }
            Ok(Envelope::ResumeResponse { request_id, response }) => {
                return self.rpc.handle_resume_response(from, request_id, response);
            }
            Ok(Envelope::Response { request_id, accepted }) => {
                return self.rpc.handle_response(from, request_id, accepted);
            }
            Err(error) => {
                return tracing::info!(%from, %error, "gatewayworker.letter_refused");
            }
        };
        // If the response is lost, the other node retries.
        let _sent = self.rpc.send(from, Envelope::Response { request_id, accepted }.encode());
    }
}
