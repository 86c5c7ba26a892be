//! Scripts with the same first key take turns. Within a node they stand in line. Between nodes, the one that is nearest
//! to the key's owner would always win, so a script that has run in vain puts a claim beside the key, and scripts at
//! other nodes wait for it. Turns only save work: the versions of values decide whether a script counts.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use crate::protocol::value::{Condition, KeySpace, Ttl, ValueEdit, ValueKey, ValueStep};
use crate::redis::resp::Resp;
use crate::store::Store;
use crate::tasks::lock;

/// Claims lie in a database that no client can select, under the name of their key, and so in its slot.
const LEASE_SPACE: KeySpace = KeySpace::Database(u8::MAX);
/// The claim of a node that has died holds up others for this long.
const LEASE_TTL_MS: u64 = 500;
/// The longest pause between two looks at the claim of another script.
const BACKOFF_MS_MAX: u64 = 3;

/// See the module.
#[derive(Debug)]
pub(super) struct KeyQueues {
    store: Store,
    by_key: Mutex<HashMap<ValueKey, KeyQueue>>,
}

#[derive(Debug)]
struct KeyQueue {
    semaphore: Arc<Semaphore>,
    /// Scripts that run or wait.
    scripts: usize,
}

/// The place of a script in the line of its key. A script without keys is always free to run.
pub(super) struct KeyPermit<'a> {
    queues: &'a KeyQueues,
    key: Option<ValueKey>,
    local_permit: Option<OwnedSemaphorePermit>,
    /// What it has written as its claim.
    lease: Option<Bytes>,
}

impl KeyQueues {
    pub(super) fn new(store: Store) -> Self {
        Self { store, by_key: Mutex::default() }
    }

    /// Waits until the earlier scripts of this node with this key are done.
    pub(super) async fn acquire(
        &self,
        key: Option<&ValueKey>,
        deadline: Instant,
    ) -> Result<KeyPermit<'_>, Resp> {
        let mut permit =
            KeyPermit { queues: self, key: key.cloned(), local_permit: None, lease: None };
        if let Some(key) = key {
            let acquire = self.join(key).acquire_owned();
            permit.local_permit =
                timeout_at(deadline, acquire).await.map_err(|_| contention_error())?.ok();
        }
        Ok(permit)
    }

    fn join(&self, key: &ValueKey) -> Arc<Semaphore> {
        let mut queues = lock(&self.by_key);
        let empty = || KeyQueue { semaphore: Semaphore::new(1).into(), scripts: 0 };
        let queue = queues.entry(key.clone()).or_insert_with(empty);
        queue.scripts += 1;
        queue.semaphore.clone()
    }
}

impl KeyPermit<'_> {
    /// Whether no script at another node has a claim.
    pub(super) async fn is_uncontended(&self) -> bool {
        let Some(key) = self.lease_key().filter(|_| self.lease.is_none()) else { return true };
        !self.queues.store.read(key).await.is_ok_and(|lease| lease.value.is_some())
    }

    /// Waits until it has the claim. It goes on without one if that can't be made, as on a full node.
    pub(super) async fn acquire_lease(&mut self, deadline: Instant) {
        let Some(key) = self.lease_key().filter(|_| self.lease.is_none()) else {
            return backoff().await;
        };
        let lease = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
        let create = ValueStep::new(key, ValueEdit::Set(lease.clone(), Ttl::Ms(LEASE_TTL_MS)));
        let create = create.only_if(Condition::Absent);
        while self
            .queues
            .store
            .run_step(create.clone())
            .await
            .is_ok_and(|outcome| !outcome.is_done())
        {
            // Reads cost the owner less than changes that fail.
            while Instant::now() < deadline && !self.is_uncontended().await {
                backoff().await;
            }
            if Instant::now() >= deadline {
                return;
            }
        }
        self.lease = Some(lease);
    }

    /// Lets the next script run.
    pub(super) async fn release(mut self) {
        if let (Some(key), Some(lease)) = (self.lease_key(), self.lease.take()) {
            let remove = ValueStep::new(key, ValueEdit::Delete).only_if(Condition::Equals(lease));
            // If this fails, the claim ends by itself.
            let _removed = self.queues.store.run_step(remove).await;
        }
    }

    fn lease_key(&self) -> Option<ValueKey> {
        ValueKey::new(LEASE_SPACE, self.key.as_ref()?.name()).ok()
    }
}

impl Drop for KeyPermit<'_> {
    fn drop(&mut self) {
        let Some(key) = &self.key else { return };
        let mut queues = lock(&self.queues.by_key);
        if let Some(queue) = queues.get_mut(key) {
            queue.scripts -= 1;
            if queue.scripts == 0 {
                queues.remove(key);
            }
        }
    }
}

async fn backoff() {
    sleep(Duration::from_millis(rand::random_range(0..BACKOFF_MS_MAX))).await;
}

/// The error of a script that has waited too long.
pub(super) fn contention_error() -> Resp {
    Resp::error("TRYAGAIN too many clients change the keys of the script; it has changed nothing")
}
