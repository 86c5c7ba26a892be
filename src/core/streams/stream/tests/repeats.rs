//! A model of changing sides: branches split, get publications and merge in random order, while a client moves between
//! them. The client never receives a publication twice.
use std::collections::BTreeSet;

use rand::distr::Distribution as _;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;

const SIDES: usize = 4;
const STEPS: usize = 60;
const SEEDS: u64 = 1_000;

/// One side of the partition: its replica of the stream, and the term of its owner.
#[derive(Clone)]
struct Side {
    stream: Stream,
    term: u64,
}

struct Client {
    side: usize,
    position: Position,
    /// The highest term that its node has promised.
    promised: u64,
    received: BTreeSet<u64>,
}

struct Model {
    sides: Vec<Side>,
    client: Client,
    last_term: u64,
    last_number: u64,
}

impl Model {
    fn new(history_size: u32) -> Self {
        let side = Side { stream: stream(history_size, 1..=1), term: 1 };
        let position = side.stream.position();
        let client = Client { side: 0, position, promised: 1, received: [1].into() };
        let mut model = Self { sides: vec![side; SIDES], client, last_term: 1, last_number: 1 };
        (1..SIDES).for_each(|side| model.claim(side));
        model
    }

    fn claim(&mut self, side: usize) {
        self.last_term += 1;
        self.sides[side].term = self.last_term;
    }

    fn publish(&mut self, side: usize) {
        self.last_number += 1;
        let Side { stream, term } = &mut self.sides[side];
        publish(stream, *term, self.last_number);
    }

    /// A side takes over a replica of another one, and loses its own.
    fn split(&mut self, side: usize, from: usize) {
        self.sides[side].stream = self.sides[from].stream.clone();
        self.claim(side);
    }

    /// A side loses all replicas.
    fn recreate(&mut self, side: usize) {
        self.claim(side);
        let Side { stream, term } = &mut self.sides[side];
        *stream = Stream::new(stream.options, StreamEpoch { epoch: epoch(*term), index: 0 }, NOW);
    }

    /// A new owner of a side pulls replicas of other sides, which go on, and appends what only these have.
    fn merge(&mut self, side: usize, others: &[usize]) {
        self.claim(side);
        let replicas: Vec<_> =
            others.iter().map(|it| snapshot(&self.sides[*it].stream, 0)).collect();
        let stream = &mut self.sides[side].stream;

        let mut detached = Vec::new();
        for replica in replicas {
            if let MergeOutcome::Diverged(missing) = stream.merge(replica, NOW) {
                detached.extend(missing.into_iter().map(|(_, entry)| entry));
            }
        }
        self.append_again(side, detached);
    }

    fn append_again(&mut self, side: usize, mut detached: Vec<Entry>) {
        let Side { stream, term } = &mut self.sides[side];
        detached.sort_by_key(|entry| entry.publication.position());
        let mut known: BTreeSet<_> = stream.entries().map(|entry| entry.operation).collect();
        detached.retain(|entry| {
            !stream.has_evicted(entry.publication.position()) && known.insert(entry.operation)
        });

        let positions: Vec<_> = detached.iter().map(|it| it.publication.position()).collect();
        stream.report_gaps_before(positions.iter().copied());
        stream.skip_repeats(&positions);
        for entry in detached {
            publish(stream, *term, entry.operation.number);
        }
    }

    /// The client asks its side for new publications. Returns a repeated one.
    fn resume(&mut self) -> Option<u64> {
        let side = self.client.side;
        if self.sides[side].term < self.client.promised {
            self.claim(side);
        }
        let (Side { stream, term }, client) = (&mut self.sides[side], &mut self.client);
        client.promised = *term;

        let from = std::mem::replace(&mut client.position, stream.position());
        let resume = stream.resume(from, READ_LEN_MAX);
        if let (Resume::Recovered(publications), false) = (resume, stream.is_missing(from)) {
            let mut numbers = publications.iter().map(|it| it.message.time_ms);
            return numbers.find(|number| !client.received.insert(*number));
        }

        if !stream.is_only_behind(from) && stream.loss_marker_of(epoch(*term)).is_none() {
            self.last_number += 1;
            stream.add_gaps(&[stream.new_loss_marker(epoch(*term))]);
            stream.start_empty_epoch(
                StreamEpoch { epoch: epoch(*term), index: self.last_number },
                NOW,
            );
            client.position = stream.position();
        }
        None
    }
}

#[test]
fn a_client_gets_no_publication_twice_however_the_sides_change() {
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut model = Model::new([3, 8, 100][rng.random_range(0..3)]);
        // Each gap makes the stream more cautious, so some seeds must have few.
        let weights =
            [1..9, 0..9, 0..5, 1..5, 0..2, 0..2, 0..3].map(|range| rng.random_range(range));
        let actions = WeightedIndex::<u32>::new(weights).expect("positive weights");

        for step in 0..STEPS {
            let [side, second, third] = [(); 3].map(|()| rng.random_range(0..SIDES));
            match actions.sample(&mut rng) {
                0 => model.publish(side),
                1 => model.publish(model.client.side),
                2 => model.split(side, second),
                3 => model.merge(side, &[second]),
                4 => model.merge(side, &[second, third]),
                5 => model.recreate(side),
                _ => model.client.side = side,
            }
            if rng.random_bool(0.7) {
                assert_eq!(model.resume(), None, "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn a_repeat_that_another_side_has_appended_is_a_gap_when_that_side_is_merged() {
    let (stale, other) = (1, 2);
    let mut model = Model::new(8);
    model.publish(stale);
    model.claim(0);
    model.publish(0);
    model.merge(0, &[stale]);
    for _ in 0..20 {
        assert_eq!(model.resume(), None);
        model.publish(0);
    }

    // Both branches have evicted the stale side's publication. The other one finds it detached on a follower, appends it
    // again, and loses the merge.
    model.split(other, 0);
    let detached = model.sides[stale].stream.entries().last().cloned();
    model.append_again(other, detached.into_iter().collect());
    model.claim(0);
    model.publish(0);
    model.merge(0, &[other]);
    assert_eq!(model.resume(), None);
}

#[test]
fn a_former_replica_adds_nothing_that_was_merged_and_evicted() {
    let former = 1;
    let mut model = Model::new(3);
    model.publish(former);
    model.claim(0);
    model.publish(0);
    model.merge(0, &[former]);
    for _ in 0..3 {
        model.publish(0);
    }
    let end = model.sides[0].stream.position();

    // A new owner pulls the former replica. Then that node takes the slot over itself.
    for (side, other) in [(0, former), (former, 0)] {
        model.merge(side, &[other]);
        assert_eq!(model.sides[side].stream.position(), end);
    }
}
