//! Executes the engine's actions: first the frames of a batch, in order, and then its other actions, in order. So a
//! message leaves for the next node before its publisher gets the acknowledgement. Most of the work is encoding frames.
//!
//! A node with cores to spare has an *output thread* for it, so that the engine can handle the next events meanwhile.
//! Waking that thread costs more than a few actions do, so the engine executes small batches itself.
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc;

use crate::{EVENT_BATCH_SIZE, LinkNotification, Outputs};
use orbweb_delivery::event::Action;
use orbweb_runtime::tasks::spawn_critical_thread;

/// The smallest number of events or actions for which the output thread is woken.
const OFFLOAD_MIN: usize = 64;
/// The capacity of the output thread's queue. The engine waits while it is full.
const QUEUED_BATCHES_MAX: usize = 4;

/// The results of one batch of events.
#[derive(Default)]
pub(crate) struct ActionBatch {
    pub(crate) actions: Vec<Action>,
    /// Each with the number of actions that precede it.
    notifications: Vec<(usize, LinkNotification)>,
}

impl ActionBatch {
    /// Appends a notification, which follows all actions so far.
    pub(crate) fn notify(&mut self, notification: LinkNotification) {
        self.notifications.push((self.actions.len(), notification));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.actions.is_empty() && self.notifications.is_empty()
    }

    /// `shares_thread`: the links run on the calling thread, so none of them has its connection locked.
    fn execute(&mut self, outputs: &Outputs, shares_thread: bool) {
        if let Some(frames) = outputs.send_frames(&self.actions)
            && shares_thread
        {
            frames.write_now();
        }
        let (mut actions, mut executed) = (self.actions.drain(..), 0);
        for (position, notification) in self.notifications.drain(..) {
            for action in actions.by_ref().take(position - executed) {
                outputs.execute_locally(action);
            }
            outputs.notify_node(notification);
            executed = position;
        }
        for action in actions {
            outputs.execute_locally(action);
        }
    }
}

/// Executes batches of actions, each after the previous one.
pub struct Executor {
    outputs: Arc<Outputs>,
    thread: Option<OutputThread>,
}

struct OutputThread {
    queue: mpsc::Sender<ActionBatch>,
    /// The batches that are queued or being executed.
    unfinished: Arc<AtomicUsize>,
}

impl Executor {
    /// Creates an executor that works on the engine's task. The links must run on the same thread.
    pub fn inline(outputs: Outputs) -> Self {
        Self { outputs: Arc::new(outputs), thread: None }
    }

    /// Creates an executor with an output thread, which exits when the executor is dropped.
    pub fn with_thread(outputs: Outputs) -> io::Result<Self> {
        let (queue, mut batches) = mpsc::channel::<ActionBatch>(QUEUED_BATCHES_MAX);
        let (outputs, unfinished) = (Arc::new(outputs), Arc::<AtomicUsize>::default());
        let thread = Some(OutputThread { queue, unfinished: unfinished.clone() });
        let executor = Self { outputs: outputs.clone(), thread };
        spawn_critical_thread("engine-output".to_owned(), move || {
            while let Some(mut batch) = batches.blocking_recv() {
                batch.execute(&outputs, false);
                unfinished.fetch_sub(1, Ordering::Release);
            }
        })?;
        Ok(executor)
    }

    /// Executes the results of this many `events`, or queues them for the output thread. Leaves `batch` empty.
    pub(crate) async fn submit(&self, batch: &mut ActionBatch, events: usize) {
        // One action can be a frame with the changes of many events.
        let is_large = batch.actions.len().max(events) >= OFFLOAD_MIN;
        match &self.thread {
            Some(thread) if is_large || thread.unfinished.load(Ordering::Acquire) > 0 => {
                thread.unfinished.fetch_add(1, Ordering::Relaxed);
                // This fails only after a panic of the thread, which stops the node.
                let _ignored = thread.queue.send(std::mem::take(batch)).await;
            }
            _ => {
                batch.execute(&self.outputs, self.thread.is_none());
                batch.actions.shrink_to(EVENT_BATCH_SIZE);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_client::mailbox::{ShardMessage, ShardSender};
    use orbweb_delivery::event::{Reply, RequestId, ShardId};

    #[tokio::test]
    async fn a_small_batch_does_not_overtake_those_of_the_output_thread() {
        let (shard, mut replies) = ShardSender::channel();
        let outputs = Outputs {
            peers: None,
            shards: vec![shard],
            notifications: mpsc::channel(1).0,
            webhooks: None,
            scripts: mpsc::channel(1).0,
            expired_keys: mpsc::channel(1).0,
            disk_writer: Arc::default(),
            progress: Default::default(),
        };
        let (executor, mut numbers) = (Executor::with_thread(outputs).unwrap(), 0..);
        let reply = |number| Action::Reply {
            to: RequestId { shard: ShardId(0), number },
            reply: Reply::Changed { copies: 1 },
        };
        for len in [4 * OFFLOAD_MIN, 1].repeat(50) {
            let mut batch = ActionBatch::default();
            batch.actions.extend(numbers.by_ref().take(len).map(reply));
            batch.notify(LinkNotification::Refused(String::new()));
            batch.actions.extend(numbers.next().map(reply));
            executor.submit(&mut batch, 1).await;
        }
        drop(executor);
        let mut received = Vec::new();
        while replies.recv_many(&mut received, 1_000).await > 0 {}
        let received = received.iter().map(|message| match message {
            ShardMessage::Reply { number, .. } => *number,
            other => panic!("{other:?} is no reply"),
        });
        assert!(received.eq(0..numbers.start));
    }
}
