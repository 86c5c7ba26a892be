//! Gives each backend its part of what the cores tell, and tells the cores once all backends have taken their parts. If a
//! batch comes again, because one backend takes long, the others aren't told it again.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::backlog::{CompletedBatch, EncodedEvent};
use super::local_events::{LOCAL_SLOT, LocalBatch, LocalEvents};
use super::sender::{BatchAck, WebhookBatch};
use super::{WebhookFormat, now_ms};
use crate::delivery::event::Event;
use crate::hooks::Backend;
use crate::mailbox::EngineSender;
use crate::protocol::backend::{BackendEvent, EventBatch, EventKind};
use crate::protocol::ids::Slot;
use crate::protocol::time::WallClock;

/// The way to one backend.
#[derive(Debug)]
pub(super) struct SenderHandle {
    batches: mpsc::Sender<WebhookBatch>,
    format: Arc<dyn WebhookFormat>,
    backend: Arc<Backend>,
    /// The name of its reports, if it gets any.
    local_queue: Option<Arc<str>>,
    /// Whether it hasn't taken the last reports yet.
    is_local_batch_pending: bool,
}

impl SenderHandle {
    pub(super) fn new(
        batches: mpsc::Sender<WebhookBatch>,
        format: Arc<dyn WebhookFormat>,
        backend: Arc<Backend>,
        local_events: Option<Arc<str>>,
    ) -> Self {
        Self { batches, format, backend, local_queue: local_events, is_local_batch_pending: false }
    }
}

/// A batch of the cores that not all backends have taken.
#[derive(Debug, Default)]
struct PendingBatch {
    number: u64,
    /// By the number of the backend.
    parts: BTreeMap<usize, BatchPart>,
}

/// The events of a batch for one backend.
#[derive(Debug, Default)]
struct BatchPart {
    unacked: Vec<Arc<str>>,
    acked: BTreeSet<Arc<str>>,
}

/// The cores have ended.
struct Stopped;

/// See the module.
pub(super) struct Dispatcher {
    batches: mpsc::Receiver<EventBatch>,
    senders: Vec<SenderHandle>,
    ack_rx: mpsc::Receiver<BatchAck>,
    pending: BTreeMap<Slot, PendingBatch>,
    local_events: LocalEvents,
    core: EngineSender,
    wall_clock: WallClock,
}

impl Dispatcher {
    pub(super) fn new(
        batches: mpsc::Receiver<EventBatch>,
        senders: Vec<SenderHandle>,
        ack_rx: mpsc::Receiver<BatchAck>,
        local_events: LocalEvents,
        core: EngineSender,
        wall_clock: WallClock,
    ) -> Self {
        Self { batches, senders, ack_rx, pending: BTreeMap::new(), local_events, core, wall_clock }
    }

    /// Runs until the cores end.
    pub(super) async fn run(mut self) {
        while self.step().await.is_ok() {
            self.senders
                .iter_mut()
                .for_each(|handle| handle.flush_local_events(&self.local_events));
        }
    }

    async fn step(&mut self) -> Result<(), Stopped> {
        tokio::select! {
            batch = self.batches.recv() => self.fan_out(batch.ok_or(Stopped)?).await,
            Some(BatchAck { sender, batch }) = self.ack_rx.recv() => self.handle_ack(sender, batch).await,
            () = self.local_events.notified() => Ok(()),
        }
    }

    /// Hands each backend the events that it wants and hasn't taken yet.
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
                // If there is no room, the cores repeat the batch.
                let _full = handle.batches.try_send(WebhookBatch { slot, number, events });
            }
            pending.parts.insert(sender, part);
        }
        self.ack_if_complete(slot).await
    }

    /// Notes that a backend has taken a batch.
    async fn handle_ack(
        &mut self,
        sender: usize,
        CompletedBatch { slot, number }: CompletedBatch,
    ) -> Result<(), Stopped> {
        if slot == LOCAL_SLOT {
            self.senders
                .get_mut(sender)
                .into_iter()
                .for_each(|handle| handle.is_local_batch_pending = false);
            return Ok(());
        }
        // An earlier number is that of a batch that has come again since. The desk tells of that one, too.
        let pending = self.pending.get_mut(&slot).filter(|pending| pending.number == number);
        let Some(part) = pending.and_then(|pending| pending.parts.get_mut(&sender)) else {
            return Ok(());
        };
        part.acked.extend(part.unacked.drain(..));
        self.ack_if_complete(slot).await
    }

    /// Tells the cores if all backends have taken a batch.
    async fn ack_if_complete(&mut self, slot: Slot) -> Result<(), Stopped> {
        let is_complete =
            |pending: &&PendingBatch| pending.parts.values().all(|part| part.unacked.is_empty());
        let Some(number) =
            self.pending.get(&slot).filter(is_complete).map(|pending| pending.number)
        else {
            return Ok(());
        };
        self.pending.remove(&slot);
        self.core.push(Event::WebhooksAcked { slot, number }).await.map_err(|_| Stopped)
    }
}

impl SenderHandle {
    /// Sends the reports that wait, if the backend has taken the last ones.
    fn flush_local_events(&mut self, local_events: &LocalEvents) {
        let Some(name) = self.local_queue.as_ref().filter(|_| !self.is_local_batch_pending) else {
            return;
        };
        let Ok(permit) = self.batches.try_reserve() else { return };
        let Some(LocalBatch { number, events, dropped }) = local_events.take_batch(name) else {
            return;
        };
        if dropped > 0 {
            let reason = "events are left out: too many wait for the backend at this node";
            self.backend.log_ignored(reason);
        }
        self.is_local_batch_pending = true;
        permit.send(WebhookBatch { slot: LOCAL_SLOT, number, events });
    }
}

/// An event of the cores in the form for a backend.
fn encode(event: &BackendEvent, now_ms: u64, format: &dyn WebhookFormat) -> Option<EncodedEvent> {
    let time_ms = now_ms.saturating_sub(event.ago_ms);
    let json = format.encode_event(event, time_ms)?;
    Some(EncodedEvent { id: event.id.as_str().into(), kind: kind_name(&event.kind), time_ms, json })
}

/// The kind as backends read it.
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
        EventKind::Dropped { .. } => super::backlog::DROPPED,
    }
}
