//! Serializes scripts that have the same first key. Within a node they wait in a queue. Across nodes, the script
//! nearest to the key's owner would always win. So a script that hit a conflict takes an advisory lease on the key, and
//! scripts on other nodes wait for it. This only saves work: the versions of the values decide whether a script
//! commits.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_protocol::value::{Condition, KeySpace, Ttl, ValueEdit, ValueKey, ValueStep};
use orbweb_runtime::tasks::lock;

/// Leases are stored in a database that no client can select. They have the name of their key, and therefore its slot.
const LEASE_SPACE: KeySpace = KeySpace::Database(u8::MAX);
/// The lease of a failed node blocks other scripts for this long.
const LEASE_TTL_MS: u64 = 500;
/// Upper bound of the random backoff between two polls of another script's lease.
const BACKOFF_MS_MAX: u64 = 3;

/// The per-key queues of the scripts on this node.
#[derive(Debug)]
pub(super) struct KeyQueues {
    store: Store,
    by_key: Mutex<HashMap<ValueKey, KeyQueue>>,
}

#[derive(Debug)]
struct KeyQueue {
    semaphore: Arc<Semaphore>,
    /// The number of running and waiting scripts.
    scripts: usize,
}

/// A script's position in the queue of its key. A script without keys never waits.
pub(super) struct KeyPermit<'a> {
    queues: &'a KeyQueues,
    key: Option<ValueKey>,
    local_permit: Option<OwnedSemaphorePermit>,
    /// The random token of the lease that this script holds.
    lease: Option<Bytes>,
}

impl KeyQueues {
    pub(super) fn new(store: Store) -> Self {
        Self { store, by_key: Mutex::default() }
    }

    /// Waits until the earlier local scripts with this key have finished.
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
    /// Whether no script on another node holds the lease.
    pub(super) async fn is_uncontended(&self) -> bool {
        let Some(key) = self.lease_key().filter(|_| self.lease.is_none()) else { return true };
        !self.queues.store.read(key).await.is_ok_and(|lease| lease.value.is_some())
    }

    /// Waits until this script holds the lease. Continues without it if the lease can't be written, as on a node that
    /// is out of memory.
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
            // Reads cost the owner less than failed writes.
            while Instant::now() < deadline && !self.is_uncontended().await {
                backoff().await;
            }
            if Instant::now() >= deadline {
                return;
            }
        }
        self.lease = Some(lease);
    }

    /// Releases the lease and lets the next script run.
    pub(super) async fn release(mut self) {
        if let (Some(key), Some(lease)) = (self.lease_key(), self.lease.take()) {
            let remove = ValueStep::new(key, ValueEdit::Delete).only_if(Condition::Equals(lease));
            // If this fails, the lease expires.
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
    Resp::error("TRYAGAIN too many clients are changing the script's keys; nothing was written")
}
