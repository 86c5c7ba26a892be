//! Runs admission control against a model of a cluster: one queue that takes time for each request, at a distance.
use std::collections::BTreeMap;

use super::*;
use orbweb_delivery::event::{ShardId, TICK_MS};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::ValueQuery;

const CALLER_TIMEOUT_MS: u64 = 5_000;

fn request(number: u64, kind: RequestKind) -> Event {
    let (id, channel) = (RequestId { shard: ShardId(0), number }, Channel::parse("room").unwrap());
    Event::Request(Request { id, channel, options: ChannelOptions::default(), kind })
}

fn publication() -> RequestKind {
    RequestKind::Fanout(Default::default())
}

#[derive(Default)]
struct Model {
    admission: Admission,
    now_ms: u64,
    /// The requests that the cluster does in a millisecond.
    capacity: u64,
    distance_ms: u64,
    /// Until then, two of three requests wait for a failover.
    failover_until_ms: u64,
    offered_at: Vec<u64>,
    queue: VecDeque<Event>,
    replies: BTreeMap<u64, Vec<RequestId>>,
    /// The latencies of the requests that have succeeded.
    latencies: Vec<u64>,
    refused: usize,
}

impl Model {
    fn new(capacity: u64, distance_ms: u64) -> Self {
        Self { capacity, distance_ms, offered_at: vec![0], ..Self::default() }
    }

    /// Offers `rate` requests in each millisecond. Returns the useful ones per millisecond.
    fn run(&mut self, rate: u64, duration_ms: u64) -> f64 {
        (self.latencies, self.refused) = (Vec::new(), 0);
        for _ in 0..duration_ms {
            self.now_ms += 1;
            self.offer(rate);
            self.work();
        }
        let useful = self.latencies.iter().filter(|it| **it < CALLER_TIMEOUT_MS);
        useful.count() as f64 / duration_ms as f64
    }

    fn offer(&mut self, count: u64) {
        let (now, mut refusals) = (Millis(self.now_ms), Vec::new());
        if self.now_ms.is_multiple_of(TICK_MS) {
            self.admission.tick(false, now);
        }
        for _ in 0..count {
            let event = request(self.offered_at.len() as u64, publication());
            self.offered_at.push(self.now_ms);
            self.admission.offer(event, now, &mut self.queue, &mut refusals);
        }
        self.admission.release(now, &mut self.queue, &mut refusals);
        self.refused += refusals.len();
    }

    fn work(&mut self) {
        for _ in 0..self.capacity {
            let Some(Event::Request(Request { id, .. })) = self.queue.pop_front() else { break };
            let start_ms = if id.number % 3 == 0 { 0 } else { self.failover_until_ms };
            self.replies.entry(start_ms.max(self.now_ms) + self.distance_ms).or_default().push(id);
        }
        for to in self.replies.remove(&self.now_ms).unwrap_or_default() {
            let reply = Action::Reply { to, reply: Reply::Applied };
            self.admission.record_replies(&[reply], Millis(self.now_ms));
            self.latencies.push(self.now_ms - self.offered_at[to.number as usize]);
        }
    }

    fn longest_ms(&self) -> u64 {
        self.latencies.iter().copied().max().unwrap()
    }
}

#[test]
fn ten_times_the_capacity_leaves_the_useful_rate_and_ends_by_itself() {
    for (capacity, distance_ms) in [(1, 1), (2, 300), (10, 1)] {
        let mut model = Model::new(capacity, distance_ms);
        model.run(10 * capacity, 8_000);
        assert!(model.run(10 * capacity, 8_000) > 0.9 * capacity as f64, "{capacity}");
        assert!(model.longest_ms() < CALLER_TIMEOUT_MS);

        model.run(0, CALLER_TIMEOUT_MS);
        model.run(capacity, 2_000);
        assert_eq!((model.refused, model.longest_ms()), (0, distance_ms));
    }
}

#[test]
fn distance_is_no_overload() {
    let mut model = Model::new(20, 800);
    model.run(8, 5_000);
    assert_eq!(model.refused, 0);

    model.run(8, 20_000);
    assert_eq!((model.refused, model.longest_ms()), (0, 800));
}

#[test]
fn a_failover_refuses_nothing() {
    let mut model = Model::new(100, 1);
    model.run(10, 1_000);
    model.failover_until_ms = model.now_ms + 3_000;
    model.run(10, 8_000);
    assert_eq!((model.refused, model.longest_ms()), (0, 3_000));
}

/// Admission control whose window is full, with the number of the next request.
fn full() -> (Admission, u64) {
    let (mut admission, mut admitted) = (Admission::default(), VecDeque::new());
    let mut number = 1;
    while admission.window.try_start(RequestId { shard: ShardId(0), number }, Millis(0)) {
        number += 1;
    }
    admission.offer(Event::Leave, Millis(0), &mut admitted, &mut Vec::new());
    assert_eq!(admitted.len(), 1, "only requests wait");
    (admission, number)
}

#[test]
fn requests_for_values_wait_for_as_long_as_their_callers_do() {
    let ((mut admission, number), mut admitted, mut refusals) = (full(), VecDeque::new(), vec![]);
    let read =
        || RequestKind::Read(Query::Values(ValueQuery::Many { keys: vec![], needs_bytes: false }));
    for event in
        [request(number, read()), request(number + 1, read()), request(number + 2, publication())]
    {
        admission.offer(event, Millis(0), &mut admitted, &mut refusals);
    }
    admission.release(Millis(60_000), &mut admitted, &mut refusals);
    assert_eq!((admitted.len(), refusals.len(), admission.waiting()), (0, 1, 2));

    let withdrawal = Event::Withdraw(RequestId { shard: ShardId(0), number }, Slot(0));
    admission.offer(withdrawal, Millis(60_000), &mut admitted, &mut refusals);
    admission.release(Millis(60_000), &mut admitted, &mut refusals);
    assert_eq!((refusals.len(), admission.waiting()), (2, 1));
}

#[test]
fn a_request_without_a_reply_does_not_overtake_an_earlier_one() {
    let ((mut admission, number), mut admitted, mut refusals) = (full(), VecDeque::new(), vec![]);
    for event in [request(number, publication()), request(0, publication())] {
        admission.offer(event, Millis(0), &mut admitted, &mut refusals);
    }
    assert!(admitted.is_empty());

    admission.tick(false, Millis(TICK_MS));
    admission.release(Millis(TICK_MS), &mut admitted, &mut refusals);
    let is_next = |event: &Event, next| matches!(event, Event::Request(it) if it.id.number == next);
    assert!(is_next(&admitted[0], number) && is_next(&admitted[1], 0) && refusals.is_empty());
}
