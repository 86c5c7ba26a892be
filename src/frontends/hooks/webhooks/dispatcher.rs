//! Fans the state machines' events out to the backends, and acknowledges a batch once every backend has accepted its
//! part. If a batch is resent because one backend is slow, the other backends don't get it again.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::backlog::{CompletedBatch, EncodedEvent, LOCAL_SLOT};
use super::local_events::{LocalBatch, LocalEvents};
use super::sender::{BatchAck, WebhookBatch};
use super::{WebhookFormat, now_ms};
use crate::Backend;
use orbweb_client::mailbox::EngineSender;
use orbweb_delivery::event::Event;
use orbweb_protocol::backend::{BackendEvent, EventBatch, EventKind};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::WallClock;

/// The dispatcher's handle to the sender of one backend.
#[derive(Debug)]
pub(super) struct SenderHandle {
    batches: mpsc::Sender<WebhookBatch>,
    format: Arc<dyn WebhookFormat>,
    backend: Arc<Backend>,
    /// The name of the backend's queue of local events, if it receives any.
    local_queue: Option<Arc<str>>,
    /// Whether a batch of local events is still unacknowledged.
    is_local_batch_pending: bool,
}

impl SenderHandle {
    pub(super) fn new(
        batches: mpsc::Sender<WebhookBatch>,
        format: Arc<dyn WebhookFormat>,
        backend: Arc<Backend>,
        local_queue: Option<Arc<str>>,
    ) -> Self {
        Self { batches, format, backend, local_queue, is_local_batch_pending: false }
    }
}

/// A batch from the state machines that some backend hasn't accepted yet.
#[derive(Debug, Default)]
struct PendingBatch {
    number: u64,
    /// Keyed by the index of the sender.
    parts: BTreeMap<usize, BatchPart>,
}

/// The events of a batch for one backend.
#[derive(Debug, Default)]
struct BatchPart {
    unacked: Vec<Arc<str>>,
    acked: BTreeSet<Arc<str>>,
}

/// The state machines have stopped.
struct Stopped;

/// Routes batches to the senders and collects their acknowledgements.
pub(super) struct Dispatcher<'a> {
    batches: &'a mut mpsc::Receiver<EventBatch>,
    senders: Vec<SenderHandle>,
    ack_rx: mpsc::Receiver<BatchAck>,
    pending: BTreeMap<Slot, PendingBatch>,
    local_events: LocalEvents,
    engine: EngineSender,
    wall_clock: WallClock,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(
        batches: &'a mut mpsc::Receiver<EventBatch>,
        senders: Vec<SenderHandle>,
        ack_rx: mpsc::Receiver<BatchAck>,
        local_events: LocalEvents,
        engine: EngineSender,
        wall_clock: WallClock,
    ) -> Self {
        Self {
            batches,
            senders,
            ack_rx,
            pending: BTreeMap::new(),
            local_events,
            engine,
            wall_clock,
        }
    }

    /// Runs until the state machines stop.
    pub(super) async fn run(mut self) {
        while self.step().await.is_ok() {
            for handle in &mut self.senders {
                handle.flush_local_events(&self.local_events);
            }
        }
    }

    async fn step(&mut self) -> Result<(), Stopped> {
        tokio::select! {
            batch = self.batches.recv() => self.fan_out(batch.ok_or(Stopped)?).await,
            Some(BatchAck { sender, batch }) = self.ack_rx.recv() => self.handle_ack(sender, batch).await,
            () = self.local_events.notified() => Ok(()),
        }
    }

    /// Passes each sender the events that its backend wants and hasn't accepted yet.
    async fn fan_out(
        &mut self,
        EventBatch { slot, number, events }: EventBatch,
    ) -> Result<(), Stopped> {
        let now_ms = now_ms(self.wall_clock);
        let pending = self.pending.entry(slot).or_default();
        pending.number = number;
        let mut previous = std::mem::take(&mut pending.parts);
        for (sender, handle) in self.senders.iter().enumerate() {
            let mut part = previous.remove(&sender).unwrap_or_default();
            let encoded = events.iter().filter_map(|event| encode(event, now_ms, &*handle.format));
            let (acked, events): (Vec<_>, Vec<_>) =
                encoded.partition(|event| part.acked.contains(&event.id));
            part.acked = acked.into_iter().map(|event| event.id).collect();
            part.unacked = events.iter().map(|event| event.id.clone()).collect();
            if !events.is_empty() {
                // If the channel is full, the state machines resend the batch.
                let _full = handle.batches.try_send(WebhookBatch { slot, number, events });
            }
            pending.parts.insert(sender, part);
        }
        self.ack_if_complete(slot).await
    }

    /// Handles a sender's acknowledgement of a batch.
    async fn handle_ack(
        &mut self,
        sender: usize,
        CompletedBatch { slot, number }: CompletedBatch,
    ) -> Result<(), Stopped> {
        if slot == LOCAL_SLOT {
            if let Some(handle) = self.senders.get_mut(sender) {
                handle.is_local_batch_pending = false;
            }
            return Ok(());
        }
        // An older number belongs to a batch that has been resent since. The sender acknowledges the new one, too.
        let pending = self.pending.get_mut(&slot).filter(|pending| pending.number == number);
        let Some(part) = pending.and_then(|pending| pending.parts.get_mut(&sender)) else {
            return Ok(());
        };
        part.acked.extend(part.unacked.drain(..));
        self.ack_if_complete(slot).await
    }

    /// Acknowledges a batch to the state machines if all backends have accepted it.
    async fn ack_if_complete(&mut self, slot: Slot) -> Result<(), Stopped> {
        let is_complete =
            |pending: &&PendingBatch| pending.parts.values().all(|part| part.unacked.is_empty());
        let Some(number) =
            self.pending.get(&slot).filter(is_complete).map(|pending| pending.number)
        else {
            return Ok(());
        };
        self.pending.remove(&slot);
        self.engine.push(Event::WebhooksAcked { slot, number }).await.map_err(|_| Stopped)
    }
}

impl SenderHandle {
    /// Sends the queued local events, if the backend has accepted the previous ones.
    fn flush_local_events(&mut self, local_events: &LocalEvents) {
        let Some(name) = self.local_queue.as_ref().filter(|_| !self.is_local_batch_pending) else {
            return;
        };
        let Ok(permit) = self.batches.try_reserve() else { return };
        let Some(LocalBatch { number, events, dropped }) = local_events.take_batch(name) else {
            return;
        };
        if dropped > 0 {
            let reason = "events were dropped: this node's queue for the backend is full";
            self.backend.log_ignored(reason);
        }
        self.is_local_batch_pending = true;
        permit.send(WebhookBatch { slot: LOCAL_SLOT, number, events });
    }
}

/// Encodes an event from the state machines in a backend's format.
fn encode(event: &BackendEvent, now_ms: u64, format: &dyn WebhookFormat) -> Option<EncodedEvent> {
    let time_ms = now_ms.saturating_sub(event.ago_ms);
    let json = format.encode_event(event, time_ms)?;
    Some(EncodedEvent { id: event.id.as_str().into(), kind: kind_name(&event.kind), time_ms, json })
}

/// The name of an event's kind, as backends see it.
fn kind_name(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::Online { .. } => "online",
        EventKind::Offline { .. } => "offline",
        EventKind::Connected { .. } => "connected",
        EventKind::Disconnected { .. } => "disconnected",
        EventKind::Occupied { .. } => "occupied",
        EventKind::Vacated { .. } => "vacated",
        EventKind::Joined { .. } => "joined",
        EventKind::Left { .. } => "left",
        EventKind::Published { .. } => "published",
        EventKind::Undelivered { .. } => "undelivered",
        EventKind::Dropped { .. } => super::backlog::DROPPED,
    }
}
