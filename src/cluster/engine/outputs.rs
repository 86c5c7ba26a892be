//! The destinations of the state machine's actions. Executing an action passes it to a queue, and never waits.
use std::sync::Arc;

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use crate::{LinkNotification, Progress};
use orbweb_client::mailbox::{ShardMessage, ShardSender, SharedDelivery};
use orbweb_delivery::event::{Action, ClaimEvent, ClaimStep, OutgoingFrame};
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::value::{ScriptJob, ValueKey};
use orbweb_runtime::log::span;
use orbweb_transport::{Peers, SendBatch};

/// The log target of the whole crate.
const LOG: &str = "orbweb_engine";

/// The links and tasks that receive the state machine's actions.
pub struct Outputs {
    /// The links to peers; `None` on a standalone node.
    pub peers: Option<Peers>,
    /// The gateway's shards and, last, the API's, in the order of their ids.
    pub shards: Vec<ShardSender>,
    /// Receives the link events that aren't for the state machine.
    pub notifications: mpsc::Sender<LinkNotification>,
    /// Receives webhook events for the backend; `None` if webhooks are off. The acknowledgement is `Event::WebhooksAcked`.
    pub webhooks: Option<mpsc::Sender<EventBatch>>,
    /// Receives the scripts that this node must run, each with the current time. The response is `Event::ScriptFinished`.
    pub scripts: mpsc::Sender<(ScriptJob, Instant)>,
    /// Receives the keys that have expired on this node as their owner.
    pub expired_keys: mpsc::Sender<Vec<ValueKey>>,
    /// Wakes the task that writes to the disk.
    pub disk_writer: Arc<Notify>,
    /// Reports the node's progress in joining or leaving.
    pub progress: watch::Sender<Progress>,
}

impl Outputs {
    /// Queues the frames among these actions. Returns `None` on a standalone node.
    pub(crate) fn send_frames(&self, actions: &[Action]) -> Option<SendBatch<'_>> {
        let mut batch = self.peers.as_ref()?.batch();
        for action in actions {
            // The links count the frames that they drop. The state machines detect a loss by their sequence numbers.
            if let Action::Send(OutgoingFrame { to, lane, frame }) = action
                && let Err(error) = batch.send(to, *lane, frame)
            {
                tracing::error!(target: LOG, %error, "frame.not_encoded");
            }
        }
        Some(batch)
    }

    /// Executes an action, after [`Self::send_frames`] has seen it.
    pub(crate) fn execute_locally(&self, action: Action) {
        match action {
            Action::Send(_) => {}
            Action::Reply { to, reply } => {
                if let Some(shard) = self.shards.get(usize::from(to.shard.0)) {
                    shard.push(ShardMessage::Reply { number: to.number, reply });
                }
            }
            Action::Deliver { shards, delivery } => {
                let deliveries = SharedDelivery::for_shards(delivery, shards.len());
                for (shard, delivery) in shards.into_iter().zip(deliveries) {
                    if let Some(shard) = self.shards.get(usize::from(shard.0)) {
                        shard.push(ShardMessage::Deliver(delivery));
                    }
                }
            }
            Action::Barrier { shard, inbox: channel, remote_id } => {
                if let Some(shard) = self.shards.get(usize::from(shard.0)) {
                    shard.push(ShardMessage::Barrier { channel, remote_id });
                }
            }
            Action::DispatchWebhooks(batch) => {
                // If the queue is full, the state machine dispatches the events again later.
                if let Some(webhooks) = &self.webhooks
                    && webhooks.try_send(batch).is_err()
                {
                    tracing::debug!(target: LOG, "backend.events.delayed");
                }
            }
            // Each slot has one script at a time, and the queue has room for all.
            Action::RunScript(job) => drop(self.scripts.try_send((job, Instant::now()))),
            Action::KeysExpired(keys) => {
                if self.expired_keys.try_send(keys).is_err() {
                    tracing::debug!(target: LOG, "expired_keys.dropped");
                }
            }
            Action::SyncJournal => self.disk_writer.notify_one(),
            Action::Drained => self.progress.send_modify(|progress| progress.drained = true),
            Action::CaughtUp => self.progress.send_modify(|progress| progress.caught_up = true),
            Action::LogClaim(event) => log_claim(event),
        }
    }

    /// Drops the notification if the queue is full: a node whose request is lost retries.
    pub(crate) fn notify_node(&self, notification: LinkNotification) {
        if self.notifications.try_send(notification).is_err() {
            tracing::debug!(target: LOG, "link_news.dropped");
        }
    }
}

fn log_claim(ClaimEvent { claim, step, slots }: ClaimEvent) {
    let _claim = span::claim(claim).entered();
    match step {
        ClaimStep::Started => tracing::debug!(target: LOG, slots, "claim.started"),
        ClaimStep::RejectedBy(node) => {
            tracing::debug!(target: LOG, slots, by = ?node, "claim.rejected")
        }
        ClaimStep::Won { elapsed_ms, is_complete } => {
            tracing::debug!(target: LOG, slots, elapsed_ms, is_complete, "claim.won");
        }
    }
}
