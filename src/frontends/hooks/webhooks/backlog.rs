//! The events that a backend hasn't accepted yet. They are sent in chunks, sized so that the backend responds in time.
//! An event that is refused even as the only event of a request is retried separately, so it doesn't block the others.
//! This module does no I/O.
//!
//! The state machines resend a batch that isn't acknowledged in time. Events that the backend has already accepted
//! aren't sent again.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use orbweb_protocol::backend::REDELIVERY_MS;
use orbweb_protocol::ids::Slot;

/// The pseudo slot of local events, which don't belong to any slot.
pub(super) const LOCAL_SLOT: Slot = Slot(u16::MAX);
/// Maximum number of batches in a backlog. The state machines resend the others later.
pub const BATCHES_MAX: usize = 64;
/// The number of events in the first request.
const INITIAL_CHUNK_SIZE: usize = 64;
/// Maximum number of events in a request, and the size at which no more are added. PHP accepts 8 MB by default.
const EVENTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 2 << 20;
/// How many times an event is refused as the only event of a request before it is dropped. An attempt counts only while
/// the backend is healthy: it has accepted other events of this kind since the first attempt, and has accepted
/// something since it last refused other events.
const REFUSALS_MAX: u32 = 5;
/// The delay before the second attempt. The backoff is linear: each further delay grows by this amount.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Maximum number of delivered events that are remembered because their batches may be resent.
const DELIVERED_MAX: usize = 1 << 16;
/// The kind of event that reports dropped events.
pub(super) const DROPPED: &str = "dropped";
/// The ID suffix of the `dropped` events that are created here. The state machines use another suffix for theirs.
const REFUSED_SUFFIX: &str = "-refused";

/// An event, encoded for a backend.
#[derive(Debug, Clone)]
pub(super) struct EncodedEvent {
    pub(super) id: Arc<str>,
    pub(super) kind: &'static str,
    pub(super) time_ms: u64,
    pub(super) json: String,
}

/// The events of one request.
#[derive(Debug)]
pub(super) struct Chunk {
    events: Vec<(Slot, Arc<str>)>,
    pub(super) body: Bytes,
}

/// A completed batch, which the state machines can discard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CompletedBatch {
    pub(super) slot: Slot,
    pub(super) number: u64,
}

/// The pending events of one backend.
#[derive(Debug)]
pub(super) struct Backlog {
    batches: BTreeMap<Slot, PendingBatch>,
    /// The slots of the batches in round-robin order. The first is served next.
    order: VecDeque<Slot>,
    retries: BTreeMap<Arc<str>, Retry>,
    /// Whether the last chunk was a retry. If so, new events go first.
    last_was_retry: bool,
    /// Whether the backend has accepted something since it last refused events that weren't retries.
    is_healthy: bool,
    /// The IDs of the delivered events of batches that may be resent.
    delivered: BTreeMap<Slot, BTreeSet<Arc<str>>>,
    /// The number of accepted events by kind. The entry for [`DROPPED`] counts all kinds.
    accepted: BTreeMap<&'static str, u64>,
    /// The current number of events per chunk.
    chunk_size: usize,
    timeout: Duration,
    /// Whether the backend is notified of dropped events.
    reports_dropped: bool,
}

#[derive(Debug)]
struct PendingBatch {
    number: u64,
    received_at: Instant,
    events: VecDeque<EncodedEvent>,
}

/// The retry state of an event that the backend refused as the only event of a request.
#[derive(Debug)]
struct Retry {
    slot: Slot,
    attempts: u32,
    /// The attempts that count toward [`REFUSALS_MAX`].
    refusals: u32,
    due_at: Instant,
    /// How many events of its kind had been accepted before its first attempt.
    accepted_before: u64,
}

impl Backlog {
    /// `timeout` is the time that the backend has for one chunk.
    pub(super) fn new(timeout: Duration, reports_dropped: bool) -> Self {
        let (batches, order, retries) = (BTreeMap::new(), VecDeque::new(), BTreeMap::new());
        let (delivered, accepted) = (BTreeMap::new(), BTreeMap::new());
        let (last_was_retry, is_healthy, chunk_size) = (false, true, INITIAL_CHUNK_SIZE);
        Self {
            batches,
            order,
            retries,
            last_was_retry,
            is_healthy,
            delivered,
            accepted,
            chunk_size,
            timeout,
            reports_dropped,
        }
    }

    /// Adds a batch, which may be a resent one with more events. Returns it as completed if nothing in it is left to
    /// send.
    pub(super) fn insert(
        &mut self,
        slot: Slot,
        number: u64,
        events: Vec<EncodedEvent>,
    ) -> Option<CompletedBatch> {
        let is_full = self.batches.len() >= BATCHES_MAX && !self.batches.contains_key(&slot);
        if is_full && slot != LOCAL_SLOT {
            return None;
        }
        let incoming: BTreeSet<&str> = events.iter().map(|event| &*event.id).collect();
        let delivered = self.delivered.entry(slot).or_default();
        delivered.retain(|id| incoming.contains(&**id));
        // Keep the `dropped` events that were created here: the state machines don't know them.
        let previous = self.batches.remove(&slot).map(|batch| batch.events).unwrap_or_default();
        let is_drop_report = |event: &EncodedEvent| event.id.ends_with(REFUSED_SUFFIX);
        let mut pending: VecDeque<EncodedEvent> =
            previous.into_iter().filter(is_drop_report).collect();
        pending.extend(events.iter().filter(|event| !delivered.contains(&event.id)).cloned());
        let ids: BTreeSet<&str> = pending.iter().map(|event| &*event.id).collect();
        self.retries.retain(|id, retry| retry.slot != slot || ids.contains(&**id));
        if pending.is_empty() {
            self.order.retain(|it| *it != slot);
            return Some(CompletedBatch { slot, number });
        }
        if !self.order.contains(&slot) {
            self.order.push_back(slot);
        }
        self.batches
            .insert(slot, PendingBatch { number, received_at: Instant::now(), events: pending });
        None
    }

    /// The chunk to send now. Retries alternate with new events.
    pub(super) fn next_chunk(&mut self) -> Option<Chunk> {
        let chunk = match self.last_was_retry {
            true => self.next_new().or_else(|| self.next_retry()),
            false => self.next_retry().or_else(|| self.next_new()),
        }?;
        self.last_was_retry = self.retries.contains_key(&chunk.events[0].1);
        Some(chunk)
    }

    /// The retry that is most overdue.
    fn next_retry(&self) -> Option<Chunk> {
        let now = Instant::now();
        let due = self.retries.iter().filter(|(_, retry)| retry.due_at <= now);
        let (id, retry) = due.min_by_key(|(_, retry)| retry.due_at)?;
        let mut events = self.batches.get(&retry.slot)?.events.iter();
        Some(build_chunk(&[(retry.slot, events.find(|event| event.id == *id)?)]))
    }

    fn next_new(&mut self) -> Option<Chunk> {
        let (mut events, mut bytes, mut slots) = (Vec::new(), 0, 0);
        for slot in &self.order {
            let batch = self.batches.get(slot).into_iter().flat_map(|batch| &batch.events);
            for event in batch.filter(|event| !self.retries.contains_key(&event.id)) {
                if events.len() >= self.chunk_size || bytes >= BYTES_MAX {
                    break;
                }
                bytes += event.json.len();
                events.push((*slot, event));
            }
            if events.len() >= self.chunk_size || bytes >= BYTES_MAX {
                break;
            }
            slots += 1;
        }
        let chunk = (!events.is_empty()).then(|| build_chunk(&events));
        // A slot with more events than fit moves to the back, too.
        self.order.rotate_left((slots + 1).min(self.order.len()));
        chunk
    }

    /// When the next retry is due; `None` if there is none.
    pub(super) fn next_retry_at(&self) -> Option<Instant> {
        self.retries.values().map(|retry| retry.due_at).min()
    }

    /// Records that the backend accepted a chunk within this time. Returns the completed batches.
    pub(super) fn record_accepted(
        &mut self,
        chunk: &Chunk,
        elapsed: Duration,
    ) -> Vec<CompletedBatch> {
        let count = chunk.events.len();
        if elapsed > self.timeout / 2 {
            self.chunk_size = (count / 2).max(1);
        } else if elapsed < self.timeout / 4 && count >= self.chunk_size {
            self.chunk_size = (2 * self.chunk_size).min(EVENTS_MAX);
        }
        self.is_healthy = true;
        let mut completed = Vec::new();
        for (slot, id) in &chunk.events {
            if let Some(kind) = self.mark_delivered(*slot, id) {
                *self.accepted.entry(kind).or_default() += 1;
                if kind != DROPPED {
                    *self.accepted.entry(DROPPED).or_default() += 1;
                }
            }
            completed.extend(self.complete(*slot));
        }
        completed
    }

    /// Records that the backend was reachable but refused a chunk. Returns the event that is dropped as a result, if
    /// any. The caller then calls `complete`, because its batch may be complete.
    pub(super) fn record_refused(&mut self, chunk: &Chunk) -> Option<(Slot, EncodedEvent)> {
        self.is_healthy &= chunk.events.iter().any(|(_, id)| self.retries.contains_key(id));
        let [(slot, id)] = &chunk.events[..] else {
            self.chunk_size = (chunk.events.len() / 2).max(1);
            return None;
        };
        let events = self.batches.get(slot).map(|batch| &batch.events)?;
        let event = events.iter().find(|event| event.id == *id)?.clone();
        let accepted = self.accepted.get(event.kind).copied().unwrap_or(0);
        let retry = Retry {
            slot: *slot,
            attempts: 0,
            refusals: 0,
            due_at: Instant::now(),
            accepted_before: accepted,
        };
        let retry = self.retries.entry(id.clone()).or_insert(retry);
        retry.attempts = retry.attempts.saturating_add(1);
        retry.due_at =
            Instant::now() + RETRY_DELAY.saturating_mul(retry.attempts).min(RETRY_DELAY_MAX);
        retry.refusals += u32::from(self.is_healthy && accepted > retry.accepted_before);
        if retry.refusals < REFUSALS_MAX {
            return None;
        }
        self.mark_delivered(*slot, id);
        if event.kind != DROPPED
            && self.reports_dropped
            && let Some(batch) = self.batches.get_mut(slot)
        {
            batch.events.push_front(dropped_event(id, event.time_ms));
        }
        Some((*slot, event))
    }

    /// Removes and returns the batch of a slot if no event is left in it.
    pub(super) fn complete(&mut self, slot: Slot) -> Option<CompletedBatch> {
        let batch = self.batches.get(&slot).filter(|batch| batch.events.is_empty())?;
        let PendingBatch { number, received_at, .. } = *batch;
        self.batches.remove(&slot);
        self.order.retain(|it| *it != slot);
        // The state machines can't have resent the batch yet.
        if received_at.elapsed() < Duration::from_millis(REDELIVERY_MS / 2) {
            self.delivered.remove(&slot);
        } else if self.delivered.values().map(BTreeSet::len).sum::<usize>() > DELIVERED_MAX {
            self.delivered.retain(|slot, _| self.batches.contains_key(slot));
        }
        Some(CompletedBatch { slot, number })
    }

    /// Marks an event as delivered and removes it. Returns its kind.
    fn mark_delivered(&mut self, slot: Slot, id: &Arc<str>) -> Option<&'static str> {
        self.retries.remove(id);
        self.delivered.entry(slot).or_default().insert(id.clone());
        let events = &mut self.batches.get_mut(&slot)?.events;
        let index = events.iter().position(|event| event.id == *id)?;
        events.remove(index).map(|event| event.kind)
    }
}

/// The event that reports a dropped event.
fn dropped_event(id: &str, time_ms: u64) -> EncodedEvent {
    let id = format!("{id}{REFUSED_SUFFIX}");
    let json = serde_json::json!({ "id": id, "time_ms": time_ms, "type": DROPPED, "count": 1 });
    EncodedEvent { id: id.into(), kind: DROPPED, time_ms, json: json.to_string() }
}

fn build_chunk(events: &[(Slot, &EncodedEvent)]) -> Chunk {
    let json: Vec<&str> = events.iter().map(|(_, event)| &*event.json).collect();
    let body = format!(r#"{{"events":[{}]}}"#, json.join(","));
    let events = events.iter().map(|(slot, event)| (*slot, event.id.clone()));
    Chunk { events: events.collect(), body: body.into() }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep_until};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn events(ids: std::ops::Range<u64>) -> Vec<EncodedEvent> {
        let event = |id: u64| {
            let (name, json) = (id.to_string().into(), id.to_string());
            EncodedEvent { id: name, kind: "published", time_ms: id, json }
        };
        ids.map(event).collect()
    }

    /// A backend that needs a fixed time per event and always refuses the `poison` events. If `is_up` is false, it
    /// refuses everything.
    struct FakeBackend {
        latency: Duration,
        poison: &'static [&'static str],
        is_up: bool,
        delivered: Vec<String>,
    }

    impl FakeBackend {
        /// Receives the next chunk that is due. Returns the completed batches.
        async fn receive(&mut self, backlog: &mut Backlog) -> Vec<CompletedBatch> {
            let Some(chunk) = backlog.next_chunk() else {
                sleep_until(backlog.next_retry_at().expect("a pending retry")).await;
                return Vec::new();
            };
            let count = u32::try_from(chunk.events.len()).expect("a small count");
            let elapsed = self.latency * count;
            advance(elapsed.min(TIMEOUT)).await;
            let ids: Vec<String> = chunk.events.iter().map(|(_, id)| id.to_string()).collect();
            if self.is_up
                && elapsed <= TIMEOUT
                && !ids.iter().any(|id| self.poison.contains(&&**id))
            {
                self.delivered.extend(ids);
                return backlog.record_accepted(&chunk, elapsed);
            }
            let dropped = backlog.record_refused(&chunk);
            dropped.and_then(|(slot, _)| backlog.complete(slot)).into_iter().collect()
        }
    }

    fn fake_backend(latency_ms: u64, poison: &'static [&'static str]) -> FakeBackend {
        FakeBackend {
            latency: Duration::from_millis(latency_ms),
            poison,
            is_up: true,
            delivered: Vec::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_backend_gets_each_event_once_and_stays_busy() {
        for latency_ms in [1, 8, 100, 900] {
            let (mut backlog, mut backend, started) =
                (Backlog::new(TIMEOUT, true), fake_backend(latency_ms, &[]), Instant::now());
            assert_eq!(backlog.insert(Slot(1), 1, events(0..200)), None);
            assert_eq!(backlog.insert(Slot(2), 2, events(200..400)), None);
            let mut completed = Vec::new();
            while completed.len() < 2 {
                completed.extend(backend.receive(&mut backlog).await);
            }
            backend.delivered.sort_by_key(|id| id.parse::<u64>().expect("a number"));
            assert!(
                backend.delivered.iter().eq(events(0..400).iter().map(|event| &*event.id)),
                "{latency_ms}"
            );
            let overhead = started.elapsed() - Duration::from_millis(400 * latency_ms);
            assert!(overhead <= 7 * TIMEOUT, "{latency_ms}: {overhead:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_poison_event_does_not_block_the_others() {
        let (mut backlog, mut backend, started) =
            (Backlog::new(TIMEOUT, true), fake_backend(1, &["70"]), Instant::now());
        backlog.insert(Slot(1), 1, events(0..100));
        while backend.delivered.len() < 99 {
            backend.receive(&mut backlog).await;
        }
        assert!(started.elapsed() < TIMEOUT, "{:?}", started.elapsed());
        let mut completed = Vec::new();
        while completed.is_empty() {
            completed = backend.receive(&mut backlog).await;
        }
        assert_eq!(completed, [CompletedBatch { slot: Slot(1), number: 1 }]);
        assert_eq!(
            backend.delivered.last().map(String::as_str),
            Some("70-refused"),
            "the drop is reported"
        );
        assert!(started.elapsed() > 9 * RETRY_DELAY, "it was retried with backoff");
    }

    #[tokio::test(start_paused = true)]
    async fn a_kind_that_is_always_refused_does_not_block_the_others() {
        let (mut backlog, mut backend) =
            (Backlog::new(TIMEOUT, true), fake_backend(1, &["0", "1", "2", "3", "4"]));
        let poison = events(0..5).into_iter().map(|event| EncodedEvent { kind: "online", ..event });
        backlog.insert(Slot(1), 1, poison.collect());
        for _ in 0..50 {
            backend.receive(&mut backlog).await;
        }
        advance(RETRY_DELAY_MAX).await;
        backlog.insert(Slot(2), 2, events(100..110));
        backend.receive(&mut backlog).await;
        backend.receive(&mut backlog).await;
        assert!(!backend.delivered.is_empty(), "retries alternate with new events");
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_during_an_outage_do_not_count() {
        let (mut backlog, mut backend) = (Backlog::new(TIMEOUT, true), fake_backend(1, &["70"]));
        backlog.insert(Slot(1), 1, events(0..100));
        backend.is_up = false;
        for _ in 0..2_000 {
            backend.receive(&mut backlog).await;
        }
        backend.is_up = true;
        while backend.delivered.len() < 99 {
            backend.receive(&mut backlog).await;
        }
        let recovered_at = Instant::now();
        while backend.receive(&mut backlog).await.is_empty() {}
        assert!(recovered_at.elapsed() > 2 * RETRY_DELAY_MAX, "{:?}", recovered_at.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_dropped_while_the_backend_refuses_everything() {
        let (mut backlog, mut backend) = (Backlog::new(TIMEOUT, true), fake_backend(1, &[]));
        backlog.insert(Slot(1), 1, events(0..100));
        backend.is_up = false;
        for _ in 0..2_000 {
            assert_eq!(backend.receive(&mut backlog).await, []);
        }
        backend.is_up = true;
        while backend.receive(&mut backlog).await.is_empty() {}
        assert_eq!(backend.delivered.iter().collect::<BTreeSet<_>>().len(), 100);
        assert!(!backend.delivered.iter().any(|id| id.contains(REFUSED_SUFFIX)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_resent_batch_resumes_where_it_stopped() {
        let (mut backlog, mut backend) = (Backlog::new(TIMEOUT, true), fake_backend(100, &[]));
        backlog.insert(Slot(1), 1, events(0..200));
        while backend.delivered.len() < 150 {
            backend.receive(&mut backlog).await;
        }
        assert_eq!(backlog.insert(Slot(1), 2, events(0..210)), None);
        let mut completed = Vec::new();
        while completed.is_empty() {
            completed = backend.receive(&mut backlog).await;
        }
        assert_eq!((completed[0].number, backend.delivered.len()), (2, 210));
        let resent = backlog.insert(Slot(1), 3, events(0..210));
        assert_eq!(
            resent,
            Some(CompletedBatch { slot: Slot(1), number: 3 }),
            "the acknowledgement was lost"
        );
        assert_eq!(backlog.insert(Slot(1), 4, events(210..220)), None);
    }
}
