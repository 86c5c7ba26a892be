//! Dispatches the webhook events of the slots that this node owns. The owner sends only committed events, and one batch
//! at a time per slot. The slot keeps the events until the backend has acknowledged them, and redelivers them after a
//! timeout. If the owner changes in the meantime, the next owner sends them again.
use std::collections::BTreeMap;

use super::Ownership;
use crate::mutant::{Rule, is_disabled};
use crate::slot::events::NextBatch;
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::backend::{EventBatch, REDELIVERY_MS};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{Change, EventWatermark};
use orbweb_protocol::time::Millis;
use orbweb_replication::Backoff;

/// The maximum number of batches in flight. Other slots wait until some are acknowledged.
pub const BATCHES_MAX: usize = 64;

/// A batch that the backend hasn't acknowledged.
#[derive(Debug)]
struct InFlightBatch {
    /// The number with which the batch is acknowledged.
    number: u64,
    redelivery: Backoff,
    /// The events that all replicas delete once the backend acknowledges the batch.
    watermarks: Vec<EventWatermark>,
    /// The user or channel of the last event.
    subject: Channel,
}

/// The batches in flight. Empty if the backend subscribes to no events.
#[derive(Debug, Default)]
pub(crate) struct WebhookDispatch {
    in_flight: BTreeMap<Slot, InFlightBatch>,
    last_batch: u64,
    /// The next slot in round-robin order.
    next_slot: Slot,
}

impl Ownership {
    /// Dispatches new events to the backend.
    pub(crate) fn dispatch_webhooks(&mut self, now: Millis, out: &mut Output) {
        let due = &self.node.app.pending.with_events;
        if due.is_empty() || self.node.cluster.required_replicas() == 0 {
            return;
        }
        let (before, after): (Vec<Slot>, Vec<Slot>) =
            due.iter().partition(|slot| **slot < self.webhooks.next_slot);
        self.webhooks.in_flight.retain(|_, batch| !batch.redelivery.is_due(now));
        for slot in after.into_iter().chain(before) {
            if self.webhooks.in_flight.len() >= BATCHES_MAX {
                self.webhooks.next_slot = slot;
                return;
            }
            if self.webhooks.in_flight.contains_key(&slot) {
                continue;
            }
            let Some(mut owned) = OwnedSlot::of(&mut self.replication.slots, slot) else {
                self.node.app.pending.with_events.remove(&slot);
                continue;
            };
            let next = owned.next_batch(now, &mut self.node);
            let Some(NextBatch { events, watermarks, subject }) = next else { continue };
            self.webhooks.last_batch += 1;
            let number = self.webhooks.last_batch;
            self.webhooks.in_flight.insert(
                slot,
                InFlightBatch {
                    number,
                    redelivery: Backoff::start(now, REDELIVERY_MS),
                    watermarks,
                    subject,
                },
            );
            out.webhook_batches.push(EventBatch { slot, number, events });
            if is_disabled(Rule::RetainEventsUntilAcked) {
                self.handle_webhook_ack(slot, number, now, out);
            }
        }
    }

    /// Handles the backend's acknowledgement of a batch. All replicas of the slot delete its events.
    pub fn handle_webhook_ack(&mut self, slot: Slot, number: u64, now: Millis, out: &mut Output) {
        let owned = OwnedSlot::of(&mut self.replication.slots, slot);
        // If the slot can't accept a change, the batch is redelivered later.
        if owned.as_ref().is_some_and(|owned| !owned.owner.can_append(&self.node))
            || self.webhooks.in_flight.get(&slot).is_none_or(|batch| batch.number != number)
        {
            return;
        }
        if let (Some(batch), Some(mut owned)) = (self.webhooks.in_flight.remove(&slot), owned) {
            let change =
                Change::EventsDelivered { subject: batch.subject, watermarks: batch.watermarks };
            owned.propose(change, &mut self.node.context(now, out));
        }
    }
}
