//! Scripts with the same first key take turns. Within a node they stand in line. Between nodes, the one that is nearest
//! to the key's owner would always win, so a script that has run in vain puts a claim beside the key, and scripts at
//! other nodes wait for it. Turns only save work: the versions of values decide whether a script counts.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use crate::protocol::value::{Condition, KeySpace, Lifespan, ValueEdit, ValueKey, ValueStep};
use crate::redis::resp::Resp;
use crate::store::Store;
use crate::tasks::lock;

/// Claims lie in a database that no client can select, under the name of their key, and so in its slot.
const CLAIMS: KeySpace = KeySpace::Database(u8::MAX);
/// The claim of a node that has died holds up others for this long.
const CLAIM_MS: u64 = 500;
/// The longest pause between two looks at the claim of another script.
const PAUSE_MS_MAX: u64 = 3;

/// See the module.
#[derive(Debug)]
pub(super) struct KeyTurns {
    store: Store,
    lines: Mutex<HashMap<ValueKey, KeyLine>>,
}

#[derive(Debug)]
struct KeyLine {
    head: Arc<Semaphore>,
    /// Scripts that run or wait.
    scripts: usize,
}

/// The place of a script in the line of its key. A script without keys is always free to run.
pub(super) struct KeyTurn<'a> {
    turns: &'a KeyTurns,
    key: Option<ValueKey>,
    head: Option<OwnedSemaphorePermit>,
    /// What it has written as its claim.
    claim: Option<Bytes>,
}

impl KeyTurns {
    pub(super) fn new(store: Store) -> Self {
        Self { store, lines: Mutex::default() }
    }

    /// Waits until the earlier scripts of this node with this key are done.
    pub(super) async fn take(
        &self,
        key: Option<&ValueKey>,
        deadline: Instant,
    ) -> Result<KeyTurn<'_>, Resp> {
        let mut turn = KeyTurn { turns: self, key: key.cloned(), head: None, claim: None };
        if let Some(key) = key {
            let head = self.join(key).acquire_owned();
            turn.head = timeout_at(deadline, head).await.map_err(|_| crowded())?.ok();
        }
        Ok(turn)
    }

    fn join(&self, key: &ValueKey) -> Arc<Semaphore> {
        let mut lines = lock(&self.lines);
        let empty = || KeyLine { head: Semaphore::new(1).into(), scripts: 0 };
        let line = lines.entry(key.clone()).or_insert_with(empty);
        line.scripts += 1;
        line.head.clone()
    }
}

impl KeyTurn<'_> {
    /// Whether no script at another node has a claim.
    pub(super) async fn is_free(&self) -> bool {
        let Some(key) = self.claim_key().filter(|_| self.claim.is_none()) else { return true };
        !self.turns.store.read(key).await.is_ok_and(|claim| claim.value.is_some())
    }

    /// Waits until it has the claim. It goes on without one if that can't be made, as on a full node.
    pub(super) async fn claim(&mut self, deadline: Instant) {
        let Some(key) = self.claim_key().filter(|_| self.claim.is_none()) else {
            return pause().await;
        };
        let claim = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
        let make = ValueStep::new(key, ValueEdit::Set(claim.clone(), Lifespan::Ms(CLAIM_MS)));
        let make = make.only_if(Condition::Absent);
        while self.turns.store.step(make.clone()).await.is_ok_and(|made| !made.is_done()) {
            // Reads cost the owner less than changes that fail.
            while Instant::now() < deadline && !self.is_free().await {
                pause().await;
            }
            if Instant::now() >= deadline {
                return;
            }
        }
        self.claim = Some(claim);
    }

    /// Lets the next script run.
    pub(super) async fn end(mut self) {
        if let (Some(key), Some(claim)) = (self.claim_key(), self.claim.take()) {
            let remove = ValueStep::new(key, ValueEdit::Delete).only_if(Condition::Equals(claim));
            // If this fails, the claim ends by itself.
            let _removed = self.turns.store.step(remove).await;
        }
    }

    fn claim_key(&self) -> Option<ValueKey> {
        ValueKey::new(CLAIMS, self.key.as_ref()?.name()).ok()
    }
}

impl Drop for KeyTurn<'_> {
    fn drop(&mut self) {
        let Some(key) = &self.key else { return };
        let mut lines = lock(&self.turns.lines);
        if let Some(line) = lines.get_mut(key) {
            line.scripts -= 1;
            if line.scripts == 0 {
                lines.remove(key);
            }
        }
    }
}

async fn pause() {
    sleep(Duration::from_millis(rand::random_range(0..PAUSE_MS_MAX))).await;
}

/// The error of a script that has waited too long.
pub(super) fn crowded() -> Resp {
    Resp::error("TRYAGAIN too many clients change the keys of the script; it has changed nothing")
}
