//! Events that only this node knows, such as Pusher's client events. They are queued here until their backend has
//! accepted the previous ones. They are lost if the node dies.
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::backlog::EncodedEvent;
use orbweb_runtime::tasks::lock;

/// Maximum number and total size of the events in one queue. Beyond that the oldest are dropped, as in a slot's queue
/// of webhook events.
const EVENTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 1 << 20;
/// Maximum number of events in a batch.
const BATCH_MAX: usize = 256;

/// A webhook event that isn't replicated, because it happened on this node alone. It is encoded in its backend's format.
#[derive(Debug)]
pub struct LocalEvent {
    /// The kind of event, for the log.
    pub kind: &'static str,
    /// The event as JSON.
    pub json: String,
}

/// The named queues of local events, one per backend. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct LocalEvents(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queues: Mutex<BTreeMap<Arc<str>, Queue>>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<LocalEvent>,
    bytes: usize,
    /// The sequence number of the first event in the queue.
    first_sequence: u64,
    dropped: u64,
}

/// Local events that are sent together.
#[derive(Debug)]
pub(super) struct LocalBatch {
    pub(super) number: u64,
    pub(super) events: Vec<EncodedEvent>,
    /// How many events were dropped before this batch.
    pub(super) dropped: u64,
}

impl Queue {
    fn pop(&mut self) -> Option<LocalEvent> {
        let event = self.events.pop_front()?;
        self.bytes -= event.json.len();
        self.first_sequence += 1;
        Some(event)
    }
}

impl LocalEvents {
    /// Appends an event to the queue with this name.
    pub fn push(&self, name: &Arc<str>, event: LocalEvent) {
        let mut queues = lock(&self.0.queues);
        let queue = queues.entry(name.clone()).or_default();
        queue.bytes += event.json.len();
        queue.events.push_back(event);
        while queue.events.len() > EVENTS_MAX || queue.bytes > BYTES_MAX {
            queue.pop();
            queue.dropped += 1;
        }
        drop(queues);
        self.0.notify.notify_one();
    }

    /// Waits until new events may be available.
    pub(super) async fn notified(&self) {
        self.0.notify.notified().await;
    }

    /// Removes the next batch from a queue; `None` if the queue is empty.
    pub(super) fn take_batch(&self, name: &str) -> Option<LocalBatch> {
        let mut queues = lock(&self.0.queues);
        let queue = queues.get_mut(name).filter(|queue| !queue.events.is_empty())?;
        let (first, dropped) = (queue.first_sequence, std::mem::take(&mut queue.dropped));
        let count = queue.events.len().min(BATCH_MAX);
        let events = (0..count).filter_map(|_| queue.pop());
        let encoded = (first..).zip(events).map(|(id, LocalEvent { kind, json })| {
            let id = format!("report {id}").into();
            EncodedEvent { id, kind, time_ms: 0, json }
        });
        Some(LocalBatch { number: first, events: encoded.collect(), dropped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_events_are_dropped() {
        let (events, name) = (LocalEvents::default(), Arc::from("shop"));
        for number in 0..EVENTS_MAX + 3 {
            events.push(&name, LocalEvent { kind: "client_event", json: number.to_string() });
        }
        assert!(events.take_batch("other").is_none());
        let batch = events.take_batch("shop").expect("a batch");
        assert_eq!(
            (batch.dropped, batch.events.len(), &*batch.events[0].json),
            (3, BATCH_MAX, "3")
        );
        let next = events.take_batch("shop").expect("a batch");
        assert_eq!((next.dropped, next.number), (0, 3 + BATCH_MAX as u64));
        for _ in 0..3 {
            events
                .push(&name, LocalEvent { kind: "client_event", json: "x".repeat(BYTES_MAX / 2) });
        }
        assert_eq!(events.take_batch("shop").expect("a batch").events.len(), 2, "limited by size");
    }
}
