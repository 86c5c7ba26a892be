//! Keeps lost clients and withdrawals, and answers the requests about them; see [`crate::resume`].
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::backup::RESPONSE_TIMEOUT;
use super::{EventLoop, EventLoopRef};
use crate::backup::{ClientBackup, Cluster};
use crate::resume::{
    Checkpoint, ClientRef, Login, LostClient, LostClients, ResumeRequest, ResumeResponse,
    Withdrawal,
};
use crate::roster::{FAILURE_TIMEOUT, Standing};
use orbweb_config::Resume;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::tasks;

/// Backoff before a request is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Approximate size of the lost clients in one request.
const HANDOVER_BYTES: usize = 64 * 1024;

/// The state with which clients continue lost ones.
#[derive(Default)]
pub(super) struct Resumption {
    pub(super) lost: LostClients,
    /// For each user, the number of tasks whose results a login must wait for.
    pub(super) unsettled: BTreeMap<Bytes, usize>,
    /// The clients that wait for the next batch to the backup node. Dropping a sender lets that user log in.
    handovers: Vec<(LostClient, oneshot::Sender<()>)>,
    /// Wakes all logins that wait for responses when the live nodes change.
    pub(super) nodes_changed: Rc<Notify>,
    accounted_bytes: usize,
}

impl EventLoop {
    /// Whether logins continue lost clients.
    pub(super) fn resumes(&self) -> bool {
        self.settings.resume != Resume::Off
    }

    pub(super) fn live_nodes(&self) -> BTreeSet<Incarnation> {
        self.roster.cluster().nodes.keys().copied().chain([self.local_node]).collect()
    }

    /// Takes the clients of the nodes that are missing in the next membership from their backups.
    pub(super) fn collect_lost_clients(&mut self, next: &Cluster) {
        let before = self.live_nodes();
        let after: BTreeSet<_> = next.nodes.keys().copied().chain([self.local_node]).collect();
        for &node in before.difference(&after) {
            let backups = self.backups.store.resumable(node);
            let lost: Vec<_> =
                backups.filter_map(|(client, it)| self.to_lost(node, client.clone(), it)).collect();
            for client in lost {
                self.keep(client);
            }
        }
        for &node in after.difference(&before) {
            if self.roster.standing(node) != Standing::Gone {
                self.resumption.lost.remove_node(node);
            }
        }
        if before != after {
            self.resumption.nodes_changed.notify_waiters();
        }
    }

    /// `None` if the client has no user.
    pub(super) fn to_lost(
        &self,
        node: Incarnation,
        backup: ClientBackup,
        checkpoint: Checkpoint,
    ) -> Option<LostClient> {
        let client = ClientRef { node, id: backup.id };
        Some(LostClient {
            login: Login { user: backup.bindings.user?, device: checkpoint.device, client },
            position: checkpoint.position,
            seen: Vec::new(),
            groups: backup.bindings.groups,
            session: if self.resumes_sessions() { backup.session } else { Bytes::new() },
            withdrawals: BTreeSet::new(),
            age_ms: 0,
        })
    }

    pub(super) fn keep(&mut self, client: LostClient) {
        if self.clients.is_draining {
            self.hand_over(client.clone());
        }
        self.resumption.lost.add(client, Instant::now());
    }

    /// Passes on the clients of other nodes whose users haven't returned, as in a rolling restart.
    pub(super) fn hand_over_lost_clients(&mut self) {
        for client in self.resumption.lost.unclaimed(Instant::now()) {
            self.hand_over(client);
        }
    }

    fn hand_over(&mut self, client: LostClient) {
        let (pending, done) = oneshot::channel();
        self.spawn_before_logins(client.login.user.clone(), async { _ = done.await });
        self.resumption.handovers.push((client, pending));
    }

    /// Sends the lost clients in batches: a request for each client would overflow the backup node's queue.
    pub(super) fn send_handovers(&mut self) {
        let mut handovers = std::mem::take(&mut self.resumption.handovers);
        let Some(node) = self.roster.cluster().backup_node(self.local_node) else { return };
        while !handovers.is_empty() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < HANDOVER_BYTES
                && let Some((client, pending)) = handovers.pop()
            {
                bytes += client.bytes();
                batch.push((client, pending));
            }

            let (clients, pending): (_, Vec<_>) = batch.into_iter().unzip();
            let sent = send_until_answered(self.shared(), node, ResumeRequest::Keep(clients));
            tasks::local::spawn_background("GatewayWorker handover", async {
                sent.await;
                drop(pending);
            });
        }
    }

    /// Runs a task for which the user's logins on all nodes wait.
    pub(super) fn spawn_before_logins(
        &mut self,
        user: Bytes,
        task: impl Future<Output = ()> + 'static,
    ) {
        *self.resumption.unsettled.entry(user.clone()).or_default() += 1;
        let event_loop = self.shared();
        tasks::local::spawn_background("GatewayWorker closed client", async move {
            task.await;

            let EventLoop { resumption, state_changed, .. } = &mut *event_loop.borrow_mut();
            let count = resumption.unsettled.get_mut(&user).expect("this task is counted");
            *count -= 1;
            if *count == 0 {
                resumption.unsettled.remove(&user);
                state_changed.notify_waiters();
            }
        });
    }

    pub(super) fn handle_resume_request(&mut self, request: ResumeRequest) -> ResumeResponse {
        let now = Instant::now();
        match request {
            _ if self.settings.resume == Resume::Off => ResumeResponse::Done,
            ResumeRequest::Find { login, .. } | ResumeRequest::Claim { lost: login, .. }
                if self.resumption.unsettled.contains_key(&login.user) =>
            {
                ResumeResponse::Retry
            }
            // Either the sender must ask another node, or this one has yet to notice that node's failure.
            ResumeRequest::Find { nodes, .. } if !self.live_nodes().is_subset(&nodes) => {
                ResumeResponse::Retry
            }
            ResumeRequest::Find { login, .. } => {
                let others = self
                    .directory
                    .clients_with_user(&login.user)
                    .filter(|id| *id != login.client.id);
                let oldest = others.map(|id| self.clients.by_id[&id].connected_at).min();
                ResumeResponse::Found {
                    candidates: self.resumption.lost.candidates(&login, now),
                    online_ms: oldest.map_or(0, |since| (now - since).as_millis() as u64),
                }
            }
            ResumeRequest::Claim { lost, successor, withdrawals } => {
                let claimed = self.resumption.lost.claim(&lost, successor, withdrawals);
                claimed.map_or(ResumeResponse::Taken, ResumeResponse::Claimed)
            }
            ResumeRequest::Keep(clients) => {
                for client in clients {
                    self.keep(client);
                }
                ResumeResponse::Done
            }
            ResumeRequest::Withdraw(withdrawals) => {
                for withdrawal in withdrawals {
                    self.resumption.lost.withdrawals.add(withdrawal, now);
                }
                ResumeResponse::Done
            }
        }
    }

    pub(super) fn withdraw(&mut self, withdrawals: impl IntoIterator<Item = Withdrawal>) {
        for withdrawal in withdrawals {
            if self.resumes_sessions() || !withdrawal.is_about_state() {
                self.resumption.lost.withdrawals.add_local(withdrawal, Instant::now());
            }
        }
    }

    /// Sends the new withdrawals to all other nodes. Call it several times a second.
    pub(super) fn send_withdrawals(&mut self) {
        let withdrawals = self.resumption.lost.withdrawals.take_unsent();
        if withdrawals.is_empty() {
            return;
        }
        for (node, _) in
            self.roster.nodes(Standing::Suspected).filter(|(it, _)| *it != self.local_node)
        {
            let request = ResumeRequest::Withdraw(withdrawals.clone());
            tasks::local::spawn_background(
                "GatewayWorker withdrawals",
                send_until_answered(self.shared(), node, request),
            );
        }
    }

    /// Expires lost clients. Call it about once a second.
    pub(crate) fn maintain_lost_clients(&mut self) {
        let resumes = self.resumes();
        let Resumption { lost, accounted_bytes, .. } = &mut self.resumption;
        // Without resumption, no login claims a lost client.
        let ttl = if resumes { self.settings.session_ttl } else { Duration::ZERO };
        lost.expire(ttl, Instant::now());
        self.writes.account(accounted_bytes, lost.bytes());
    }
}

/// Sends a request to any node, including this one. `None` if no response arrives in time.
pub(super) async fn ask(
    event_loop: EventLoopRef,
    to: Incarnation,
    request: ResumeRequest,
) -> Option<ResumeResponse> {
    let response = match &mut *event_loop.borrow_mut() {
        local if local.local_node == to => return Some(local.handle_resume_request(request)),
        local if !local.resumes() => return Some(ResumeResponse::Done),
        local => local.rpc.request_resume(to, request),
    };
    timeout(RESPONSE_TIMEOUT, response).await.ok()?
}

/// Gives up when the receiver has failed, or would count as failed.
async fn send_until_answered(event_loop: EventLoopRef, to: Incarnation, request: ResumeRequest) {
    let may_run = || event_loop.borrow().roster.standing(to) < Standing::Failed;
    let attempts = async {
        while may_run() && ask(event_loop.clone(), to, request.clone()).await.is_none() {
            sleep(RETRY_DELAY).await;
        }
    };
    let _timed_out = timeout(FAILURE_TIMEOUT, attempts).await;
}
