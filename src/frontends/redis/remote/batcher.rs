//! Group commit for jobs. For each slot, a node has one job in flight that may write, and one that only reads. The
//! commands that need one meanwhile form the next one. So the owner's queue stays short, however many clients there are.
use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{BUSY_TIMEOUT, RemoteReply, Work, run_unless_withdrawn};
use crate::resp::Resp;
use crate::values::PlanPart;
use orbweb_client::store::{
    Store, StoreError, Withdrawal, current_timeout_ms, set_timeout, with_own_timeout,
};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::BUSY_TIMEOUT_MS;
use orbweb_protocol::value::{ClusterLayout, GroupId, ValueKey};
use orbweb_runtime::tasks::{self, lock};

/// The maximum number of commands in a batch.
pub(crate) const BATCH_LEN_MAX: usize = 256;
/// A batch ends when its arguments, or its values and replies, reach this size.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// The properties that all commands of a batch share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct QueueId {
    slot: Slot,
    group: Option<GroupId>,
    layout_version: u64,
    timeout_ms: u64,
    /// Commands that can't write don't queue behind a batch that waits for a disk.
    is_read_only: bool,
}

/// Consecutive commands of one client.
#[derive(Debug)]
struct Submission {
    /// Any key of theirs, since they may declare none.
    key: ValueKey,
    /// The parts of each command. Scripts have their sources.
    commands: Vec<Vec<PlanPart>>,
    /// Cancelled when the client has left.
    withdrawal: CancellationToken,
    caller: oneshot::Sender<Vec<RemoteReply>>,
    /// The caller stops waiting at this time, and no command is sent after it.
    deadline: Instant,
}

/// The waiting commands of a node. Each queue has a task that sends them.
#[derive(Debug, Default)]
pub(crate) struct JobBatcher {
    queues: Mutex<BTreeMap<QueueId, Vec<Submission>>>,
}

impl JobBatcher {
    /// Runs commands in order, in the slot of `key`. Returns the replies of the first ones, and at least one; the others
    /// haven't run. The reply of a command that has run is [`RemoteReply::Parts`].
    pub(crate) async fn run(
        self: &Arc<Self>,
        store: &Store,
        layout: &Arc<ClusterLayout>,
        key: ValueKey,
        commands: Vec<Vec<PlanPart>>,
        withdrawal: &CancellationToken,
    ) -> Vec<RemoteReply> {
        let id = QueueId {
            slot: store.slot(&key),
            group: key.group(),
            layout_version: layout.version,
            timeout_ms: current_timeout_ms(),
            is_read_only: commands.iter().flatten().all(PlanPart::is_read_only),
        };
        let (caller, replies) = oneshot::channel();
        let count = commands.len();

        // Each batch has a timeout of its own, so slow scripts could hold up the later ones without limit.
        let deadline = Instant::now() + Duration::from_millis(BUSY_TIMEOUT_MS);
        let submission =
            Submission { key, commands, withdrawal: withdrawal.clone(), caller, deadline };
        match lock(&self.queues).entry(id) {
            Entry::Occupied(queue) => queue.into_mut().push(submission),
            Entry::Vacant(queue) => {
                queue.insert(vec![submission]);
                let sender = Sender {
                    store: store.clone(),
                    layout: layout.clone(),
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

/// Sends the commands of one queue.
struct Sender {
    store: Store,
    layout: Arc<ClusterLayout>,
    waiting: VecDeque<Submission>,
    /// Whether the owner has asked for the sources of the next command.
    needs_source: bool,
    /// How many commands are sent alone, because their batch was refused as a whole.
    singles_left: usize,
}

impl Sender {
    async fn send_next(&mut self) {
        self.drop_abandoned();
        if self.waiting.is_empty() {
            return;
        }

        let commands = self.next_batch();
        let count = commands.len();
        let Some(reply) = self.send(commands).await else { return };
        let mut replies = match reply {
            RemoteReply::Batch(replies) => replies,
            // A command that frees memory, or releases a lock, must not fail because of its neighbours.
            reply if count > 1 && may_concern_one(&reply) => {
                self.singles_left = count;
                return;
            }
            // The others would wait as long again, and run after their clients have given up.
            RemoteReply::Failed(error) if error == StoreError::OutcomeUnknown.into() => {
                let mut replies = vec![RemoteReply::Failed(error); count];
                let all = self.waiting.iter().map(|submission| submission.commands.len()).sum();
                replies.resize(all, RemoteReply::Failed(StoreError::Busy.into()));
                replies
            }
            reply => vec![reply; count],
        };
        self.needs_source =
            replies.pop_if(|last| matches!(last, RemoteReply::NeedsSource)).is_some();

        while !replies.is_empty()
            && let Some(Submission { commands, caller, .. }) = self.waiting.pop_front()
        {
            let own = replies.drain(..commands.len().min(replies.len()));
            let _gone = caller.send(own.collect());
        }
    }

    /// Drops the submissions whose callers have timed out or left.
    fn drop_abandoned(&mut self) {
        let now = Instant::now();
        for submission in std::mem::take(&mut self.waiting) {
            if submission.withdrawal.is_cancelled() {
                let _gone =
                    submission.caller.send(vec![RemoteReply::Failed(StoreError::Busy.into())]);
            } else if submission.deadline > now {
                self.waiting.push_back(submission);
            }
        }
    }

    fn next_batch(&mut self) -> Vec<Vec<PlanPart>> {
        let len_max = if self.singles_left > 0 { 1 } else { BATCH_LEN_MAX };
        self.singles_left = self.singles_left.saturating_sub(1);

        let mut batch = Vec::new();
        let mut bytes = 0;
        for parts in self.waiting.iter().flat_map(|submission| &submission.commands).take(len_max) {
            bytes += parts.iter().map(PlanPart::size_bytes).sum::<usize>();
            if bytes > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            batch.push(parts.clone());
        }

        let with_sources = std::mem::take(&mut self.needs_source).into();
        for part in batch.iter_mut().skip(with_sources).flatten() {
            if let PlanPart::Script(call) = part {
                call.source = None;
            }
        }
        batch
    }

    /// Returns `None` if the batch was withdrawn, because a client has left. The other commands must be sent again.
    async fn send(&self, commands: Vec<Vec<PlanPart>>) -> Option<RemoteReply> {
        let declared = commands.iter().flatten().flat_map(PlanPart::declared_keys);
        let keys: Vec<_> = [&self.waiting[0].key].into_iter().chain(declared).cloned().collect();
        let callers = self.waiting.iter().take(commands.len());
        let any_has_left =
            select_all(callers.map(|caller| Box::pin(caller.withdrawal.cancelled())));

        let withdrawal = Withdrawal::default();
        let work = Work::of_commands(commands);
        let mut job = pin!(run_unless_withdrawn(
            &self.store,
            &self.layout,
            &keys,
            work,
            Vec::new(),
            &withdrawal
        ));
        tokio::select! {
            biased;
            result = &mut job => return Some(result.unwrap_or_else(RemoteReply::Failed)),
            _ = any_has_left => self.store.withdraw(&withdrawal).await,
        }

        match job.await {
            Err(error) if error == StoreError::Busy.into() => None,
            result => Some(result.unwrap_or_else(RemoteReply::Failed)),
        }
    }
}

/// Whether a batch has had no effect, for a reason that needn't apply to all its commands.
fn may_concern_one(reply: &RemoteReply) -> bool {
    match reply {
        RemoteReply::Declined => true,
        RemoteReply::Failed(error) => {
            use StoreError::{NoDisk, NoMemory, NoReplica, TooLarge};
            [NoMemory, NoDisk, NoReplica, TooLarge].map(Resp::from).contains(error)
        }
        _ => false,
    }
}
