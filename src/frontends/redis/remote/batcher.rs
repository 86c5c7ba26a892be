//! Group commit for scripts. A node has one request in flight for each slot, and the scripts that arrive meanwhile
//! form the next one. So the owner's queue stays short, however many clients there are.
use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{BUSY_TIMEOUT, RemoteReply, Work, run_at_owner};
use crate::errors::OOM;
use crate::script::PreparedScript;
use orbweb_client::store::{Store, StoreError, current_timeout_ms, set_timeout, with_own_timeout};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::BUSY_TIMEOUT_MS;
use orbweb_protocol::value::{GroupId, ValueKey};
use orbweb_runtime::tasks::{self, lock};

/// The maximum number of scripts in a batch.
pub(crate) const BATCH_LEN_MAX: usize = 128;
/// A batch ends when its arguments, or its values and replies, reach this size.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// The properties that all scripts of a batch share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct QueueId {
    slot: Slot,
    group: Option<GroupId>,
    layout_version: u64,
    timeout_ms: u64,
}

/// Consecutive scripts of one client.
#[derive(Debug)]
struct Submission {
    /// Any key of theirs, since they may declare none.
    key: ValueKey,
    scripts: Vec<PreparedScript>,
    caller: oneshot::Sender<Vec<RemoteReply>>,
    /// The caller stops waiting at this time, and no script is sent after it.
    deadline: Instant,
}

/// The waiting scripts of a node. Each queue has a task that sends them.
#[derive(Debug, Default)]
pub(crate) struct ScriptBatcher {
    queues: Mutex<BTreeMap<QueueId, Vec<Submission>>>,
}

impl ScriptBatcher {
    /// Runs scripts in order, in the slot of `key`. Returns the replies of the first ones, and at least one; the others
    /// haven't run.
    pub(crate) async fn run(
        self: &Arc<Self>,
        store: &Store,
        key: &ValueKey,
        scripts: Vec<PreparedScript>,
    ) -> Vec<RemoteReply> {
        let id = QueueId {
            slot: store.slot(key),
            group: key.group(),
            layout_version: scripts[0].layout().version,
            timeout_ms: current_timeout_ms(),
        };
        let (caller, replies) = oneshot::channel();
        let count = scripts.len();

        // Each batch has a timeout of its own, so slow scripts could hold up the later ones without limit.
        let deadline = Instant::now() + Duration::from_millis(BUSY_TIMEOUT_MS);
        let submission = Submission { key: key.clone(), scripts, caller, deadline };
        match lock(&self.queues).entry(id) {
            Entry::Occupied(queue) => queue.into_mut().push(submission),
            Entry::Vacant(queue) => {
                queue.insert(vec![submission]);
                let sender = Sender {
                    store: store.clone(),
                    waiting: VecDeque::new(),
                    needs_source: false,
                    singles_left: 0,
                };
                tasks::spawn_background(
                    "script batches",
                    with_own_timeout(self.clone().drain(id, sender)),
                );
            }
        }

        let error = match timeout_at(deadline, replies).await {
            Ok(Ok(replies)) => return replies,
            _ if Instant::now() >= deadline => BUSY_TIMEOUT,
            _ => StoreError::OutcomeUnknown.into(),
        };
        vec![RemoteReply::Failed(error); count]
    }

    async fn drain(self: Arc<Self>, id: QueueId, mut sender: Sender) {
        set_timeout(Duration::from_millis(id.timeout_ms));
        while self.refill(id, &mut sender.waiting) {
            sender.send_next().await;
        }
    }

    /// Takes the new submissions. Returns false, and removes the queue, if none is left.
    fn refill(&self, id: QueueId, waiting: &mut VecDeque<Submission>) -> bool {
        let mut queues = lock(&self.queues);
        waiting.extend(queues.entry(id).or_default().drain(..));
        if waiting.is_empty() {
            queues.remove(&id);
        }
        !waiting.is_empty()
    }
}

/// Sends the scripts of one queue.
struct Sender {
    store: Store,
    waiting: VecDeque<Submission>,
    /// Whether the owner has asked for the source of the next script.
    needs_source: bool,
    /// How many scripts are sent alone, because their batch was refused as a whole.
    singles_left: usize,
}

impl Sender {
    async fn send_next(&mut self) {
        if self.waiting.pop_front_if(|it| it.deadline <= Instant::now()).is_some() {
            return;
        }

        let scripts = self.next_batch();
        let count = scripts.len();
        let keys: Vec<_> = scripts
            .iter()
            .flat_map(PreparedScript::keys)
            .chain([&self.waiting[0].key])
            .cloned()
            .collect();
        let mut calls: Vec<_> = scripts
            .iter()
            .map(|script| script.to_call(std::mem::take(&mut self.needs_source)))
            .collect();
        let work = if count == 1 { Work::Script(calls.remove(0)) } else { Work::Batch(calls) };

        let result = run_at_owner(&self.store, scripts[0].layout(), &keys, work, Vec::new()).await;
        let mut replies = match result.unwrap_or_else(RemoteReply::Failed) {
            RemoteReply::Batch(replies) => replies,
            // A script that frees memory, or releases a lock, must not fail because of its neighbours.
            reply if count > 1 && may_concern_one(&reply) => {
                self.singles_left = count;
                return;
            }
            // The others would wait as long again, and run after their clients have given up.
            RemoteReply::Failed(error) if error == StoreError::OutcomeUnknown.into() => {
                let mut replies = vec![RemoteReply::Failed(error); count];
                let all = self.waiting.iter().map(|submission| submission.scripts.len()).sum();
                replies.resize(all, RemoteReply::Failed(StoreError::Busy.into()));
                replies
            }
            reply => vec![reply; count],
        };
        self.needs_source =
            replies.pop_if(|last| matches!(last, RemoteReply::NeedsSource)).is_some();

        while !replies.is_empty()
            && let Some(Submission { scripts, caller, .. }) = self.waiting.pop_front()
        {
            let _gone = caller.send(replies.drain(..scripts.len().min(replies.len())).collect());
        }
    }

    fn next_batch(&mut self) -> Vec<PreparedScript> {
        let len_max = if self.singles_left > 0 { 1 } else { BATCH_LEN_MAX };
        self.singles_left = self.singles_left.saturating_sub(1);

        let mut batch = Vec::new();
        let mut bytes = 0;
        for script in self.waiting.iter().flat_map(|submission| &submission.scripts).take(len_max) {
            bytes += script.size_bytes();
            if bytes > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            batch.push(script.clone());
        }
        batch
    }
}

/// Whether a batch has had no effect, for a reason that needn't apply to all its scripts.
fn may_concern_one(reply: &RemoteReply) -> bool {
    match reply {
        RemoteReply::Declined => true,
        RemoteReply::Failed(error) => [OOM, StoreError::TooLarge.into()].contains(error),
        _ => false,
    }
}
