//! The table of calls that wait for a response from the engine or from another node. A request carries the id of its
//! call, and the response repeats it. The table sends nothing, and has no timers.
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::oneshot;

use crate::tasks::lock;
use orbweb_protocol::ids::Incarnation;

#[cfg(test)]
mod tests;

/// A bounded table of pending calls. `C` is the caller's end of a call, such as the sender of a channel.
#[derive(Debug)]
pub struct PendingCalls<C> {
    calls_max: usize,
    table: Mutex<Table<C>>,
}

#[derive(Debug)]
struct Table<C> {
    ids: Ids,
    callers: HashMap<u64, C>,
}

#[derive(Debug)]
enum Ids {
    Sequential { last: u64 },
    Random,
}

impl Ids {
    fn next(&mut self) -> u64 {
        match self {
            Self::Sequential { last } => {
                *last += 1;
                *last
            }
            Self::Random => rand::random(),
        }
    }
}

impl<C> PendingCalls<C> {
    /// Creates a table for calls within this process. Ids count from 1, so 0 can mark a request without a response.
    pub fn with_sequential_ids(calls_max: usize) -> Self {
        Self::new(calls_max, Ids::Sequential { last: 0 })
    }

    /// Creates a table for calls to other nodes. A node can't guess the id of a call that it didn't receive.
    pub fn with_random_ids(calls_max: usize) -> Self {
        Self::new(calls_max, Ids::Random)
    }

    fn new(calls_max: usize, ids: Ids) -> Self {
        Self { calls_max, table: Mutex::new(Table { ids, callers: HashMap::new() }) }
    }

    /// Registers a call before its request is sent. Returns `None` if the table is full.
    ///
    /// This is cancel safe: dropping the result removes the call.
    pub fn register(&self, caller: C) -> Option<PendingCall<'_, C>> {
        let id = self.send_detached(caller, |_| true).ok()?;
        Some(PendingCall { calls: self, id })
    }

    /// Sends a request with `try_send`, and returns its id. Returns the caller if the table is full or `try_send`
    /// fails. `try_send` runs under the lock, so no response can overtake the registration.
    ///
    /// The call stays until its caller is taken, even if nobody waits any more. So each request must get a response.
    pub fn send_detached(&self, caller: C, try_send: impl FnOnce(u64) -> bool) -> Result<u64, C> {
        let mut table = lock(&self.table);
        let id = table.ids.next();
        if table.callers.len() >= self.calls_max || !try_send(id) {
            return Err(caller);
        }
        table.callers.insert(id, caller);
        Ok(id)
    }

    /// Locks the table, to handle one response or a batch of them.
    pub fn callers(&self) -> Callers<'_, C> {
        Callers(lock(&self.table))
    }
}

/// A registered call. It is removed on drop: after a response, after a timeout, or when its future is cancelled.
#[derive(Debug)]
#[must_use = "dropping it removes the call"]
pub struct PendingCall<'a, C> {
    calls: &'a PendingCalls<C>,
    id: u64,
}

impl<C> PendingCall<'_, C> {
    /// The id to put into the request.
    pub fn id(&self) -> u64 {
        self.id
    }
}

impl<C> Drop for PendingCall<'_, C> {
    fn drop(&mut self) {
        self.calls.callers().take(self.id);
    }
}

/// The locked table. Don't drop a [`PendingCall`] while you hold it: that would deadlock.
#[derive(Debug)]
pub struct Callers<'a, C>(MutexGuard<'a, Table<C>>);

impl<C> Callers<'_, C> {
    /// Returns the caller of a call that takes several responses. The call stays pending.
    pub fn get(&self, id: u64) -> Option<&C> {
        self.0.callers.get(&id)
    }

    /// Whether a predicate holds for the caller of any pending call.
    pub fn any(&self, predicate: impl FnMut(&C) -> bool) -> bool {
        self.0.callers.values().any(predicate)
    }

    /// Removes a call, and returns its caller. `None` if the response is late or a duplicate.
    pub fn take(&mut self, id: u64) -> Option<C> {
        self.0.callers.remove(&id)
    }

    /// Drops all callers, which closes their channels. Returns their number.
    pub fn fail_all(&mut self) -> usize {
        std::mem::take(&mut self.0.callers).len()
    }
}

impl<T> Callers<'_, oneshot::Sender<T>> {
    /// Passes a response to its caller, if that still waits.
    pub fn complete(&mut self, id: u64, response: T) {
        if let Some(caller) = self.take(id) {
            let _late = caller.send(response);
        }
    }
}

/// The caller of a call that only one node may answer.
#[derive(Debug)]
pub struct PeerCaller<T> {
    peer: Incarnation,
    response: oneshot::Sender<T>,
}

impl<T> PeerCaller<T> {
    /// Creates the caller for a request to `peer`, and the receiver of the response.
    pub fn new(peer: Incarnation) -> (Self, oneshot::Receiver<T>) {
        let (response, receiver) = oneshot::channel();
        (Self { peer, response }, receiver)
    }
}

impl<T> Callers<'_, PeerCaller<T>> {
    /// Passes a response to its caller, if that still waits, and if the request was sent to the node `from`.
    pub fn complete_from(&mut self, from: Incarnation, id: u64, response: T) {
        if self.get(id).is_some_and(|caller| caller.peer == from)
            && let Some(caller) = self.take(id)
        {
            let _late = caller.response.send(response);
        }
    }
}
