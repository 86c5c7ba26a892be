//! An adaptive concurrency limiter for the requests to a backend. The limit works like TCP's congestion window (AIMD):
//! fast responses increase it, and timeouts halve it. Further requests are queued and served round-robin by client, so
//! a client with many requests doesn't delay the others. If the wait gets so long that responses would arrive too late,
//! the newest requests go first (adaptive LIFO).
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use orbweb_runtime::tasks::lock;

use window::Window;

/// Hands out permits for requests, up to the current limit.
#[derive(Debug)]
pub(super) struct Limiter(Mutex<LimiterState>);

/// Permission to have one request in flight. Dropping it releases it.
#[derive(Debug)]
pub(super) struct Permit(Arc<Limiter>);

#[derive(Debug)]
struct LimiterState {
    window: Window,
    /// The queueing delay after which the order changes from FIFO to LIFO.
    lifo_after: Duration,
    in_flight: usize,
    waiters: BTreeMap<QueueKey, Waiter>,
    /// For each client with queued requests: the round-robin round of its last request, and their number.
    clients: BTreeMap<Box<str>, (u64, usize)>,
    /// The round-robin round that is being served. A client has at most one request in each round.
    round: u64,
    sequence: u64,
}

/// A request's round and sequence number.
type QueueKey = (u64, u64);

#[derive(Debug)]
struct Waiter {
    client: Box<str>,
    queued_at: Instant,
    permit_tx: oneshot::Sender<Permit>,
}

/// A pending `acquire`. Dropping it removes the request from the queue.
struct Acquire<'a> {
    limiter: &'a Limiter,
    key: QueueKey,
    permit_rx: oneshot::Receiver<Permit>,
}

impl Limiter {
    /// At most `limit` requests are in flight. Responses within `fast_threshold` never count as slow. After
    /// `lifo_after` in the queue, a request may get its response too late.
    pub(super) fn new(limit: usize, fast_threshold: Duration, lifo_after: Duration) -> Arc<Self> {
        let window = Window::new(limit, fast_threshold);
        let (waiters, clients) = (BTreeMap::new(), BTreeMap::new());
        let state = LimiterState {
            window,
            lifo_after,
            in_flight: 0,
            waiters,
            clients,
            round: 0,
            sequence: 0,
        };
        Arc::new(Self(Mutex::new(state)))
    }

    /// Waits for a permit for a client's request. Requests without a client are each treated as from a separate client.
    pub(super) async fn acquire(self: &Arc<Self>, client: &str) -> Permit {
        let mut pending = {
            let mut state = lock(&self.0);
            if state.waiters.is_empty() && state.in_flight < state.window.size {
                state.in_flight += 1;
                return Permit(self.clone());
            }
            let (permit_tx, permit_rx) = oneshot::channel();
            let key = state.enqueue(client, permit_tx);
            Acquire { limiter: self, key, permit_rx }
        };
        (&mut pending.permit_rx)
            .await
            .expect("a request leaves the queue without a permit only when it is cancelled")
    }

    /// Grants permits to queued requests until the limit is reached.
    fn grant(self: &Arc<Self>) {
        loop {
            let Some(next) = lock(&self.0).dequeue() else { return };
            // If the request was cancelled, the permit is dropped here and goes to the next one.
            drop(next.send(Permit(self.clone())));
        }
    }
}

impl Permit {
    /// Records a response to a request that was sent at this time.
    pub(super) fn record_success(&self, sent_at: Instant) {
        let state = &mut *lock(&self.0.0);
        state.window.record_success(sent_at, state.in_flight, !state.waiters.is_empty());
    }

    /// Records that a request failed or timed out.
    pub(super) fn record_failure(&self, sent_at: Instant) {
        lock(&self.0.0).window.record_failure(sent_at);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.0.0).in_flight -= 1;
        self.0.grant();
    }
}

impl Drop for Acquire<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.limiter.0);
        let removed = state.waiters.remove(&self.key);
        if let Some(removed) = removed {
            state.decrement_client(&removed.client);
        }
    }
}

impl LimiterState {
    fn enqueue(&mut self, client: &str, permit_tx: oneshot::Sender<Permit>) -> QueueKey {
        self.sequence += 1;
        let mut round = self.round;
        if !client.is_empty() {
            let (last, count) = self.clients.entry(client.into()).or_default();
            round = if *count == 0 { round } else { round.max(*last + 1) };
            (*last, *count) = (round, *count + 1);
        }
        let key = (round, self.sequence);
        self.waiters
            .insert(key, Waiter { client: client.into(), queued_at: Instant::now(), permit_tx });
        key
    }

    fn dequeue(&mut self) -> Option<oneshot::Sender<Permit>> {
        if self.in_flight >= self.window.size {
            return None;
        }
        let (&(round, sequence), first) = self.waiters.first_key_value()?;
        let newest = self.waiters.range((round, sequence)..=(round, u64::MAX)).next_back();
        let key = match newest {
            Some((newest, _)) if first.queued_at.elapsed() > self.lifo_after => *newest,
            _ => (round, sequence),
        };
        let Waiter { client, permit_tx, .. } = self.waiters.remove(&key)?;
        self.round = round;
        self.decrement_client(&client);
        self.in_flight += 1;
        Some(permit_tx)
    }

    fn decrement_client(&mut self, client: &str) {
        if let Some((_, count)) = self.clients.get_mut(client) {
            *count -= 1;
            if *count == 0 {
                self.clients.remove(client);
            }
        }
    }
}
