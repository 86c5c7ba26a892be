//! Saves a subscriber for the node's next process, and restores it there. `router/handover.rs` gets the messages that
//! other nodes publish in between.
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::router::{Checkpoint, LocalSubscribers as _};
use super::{Bus, BusDelivery, BusSpace, BusSubscriber, BusTopic, TopicKind};

/// A subscriber between two processes. The next release must be able to read it.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedSubscriber {
    checkpoint: Checkpoint,
    topics: Vec<(BusSpace, TopicKind, Vec<Bytes>)>,
    queued: Vec<BusDelivery>,
}

impl BusSubscriber {
    /// Stops the whole bus, so call it only when nothing publishes any more. Returns `None` if the subscriber would miss
    /// messages; its connection must then be closed.
    pub fn save(self) -> Option<SavedSubscriber> {
        // No node queues the publications of a shared namespace for the next process.
        let checkpoint = self
            .bus
            .update(|state| if state.bridge.is_some() { None } else { state.router.freeze() })?;

        let mut queued = Vec::new();
        loop {
            let len = queued.len();
            self.recv_batch(&mut queued).ok()?;
            if queued.len() == len {
                break;
            }
        }

        let topics_of = |space| TopicKind::ALL.map(|kind| (space, kind, self.topics(space, kind)));
        Some(SavedSubscriber {
            checkpoint,
            topics: BusSpace::ALL.into_iter().flat_map(topics_of).collect(),
            queued,
        })
    }
}

impl Bus {
    /// Restores a subscriber of the previous process. Returns `None` if there is no memory for it.
    pub fn restore(
        &self,
        saved: SavedSubscriber,
        queued_bytes_max: Arc<AtomicUsize>,
    ) -> Option<BusSubscriber> {
        let mut subscriber = self.subscriber(queued_bytes_max);
        self.update(|state| {
            state.router.inherit(saved.checkpoint);
            for BusDelivery { message, pattern } in saved.queued {
                state.queues.deliver(
                    subscriber.key,
                    &message.tracked(&self.0.memory),
                    pattern.as_ref(),
                );
            }
        });

        for (space, kind, names) in saved.topics {
            for name in &names {
                subscriber.subscribe(BusTopic { space, kind, name }).ok()?;
            }
        }
        Some(subscriber)
    }

    /// Requests the messages that the restored subscribers have missed. Call it once, when all are restored.
    pub fn resume(&self) {
        self.update(|state| state.router.resume(Instant::now()));
    }
}
