//! Checks read coalescing against a simple model of which queries were sent when.
use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const NODES: usize = 3;

#[derive(Clone, Debug)]
enum Step {
    Read(u32),
    /// The owner responds to one of the queries in flight.
    Respond(prop::sample::Index, usize),
    Advance(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let bytes = prop_oneof![Just(0), Just(40 << 10), Just(5 << 20)];
    let step = prop_oneof![
        6 => (0..6_u32).prop_map(Step::Read),
        3 => (any::<prop::sample::Index>(), bytes).prop_map(|(index, bytes)| Step::Respond(index, bytes)),
        1 => (1..200_u64).prop_map(Step::Advance),
    ];
    prop::collection::vec(step, 1..100)
}

/// Cheap and expensive reads.
fn read_key(kind: u32) -> ReadKey {
    let query = match kind {
        0 => Query::PresenceStats,
        1 => Query::Presence,
        limit => {
            Query::History(HistoryQuery { limit: limit - 2, since: None, reverse: false, bytes: 1 })
        }
    };
    ReadKey { options: ChannelOptions::default(), query }
}

/// The `Reads` under test, and the expected state of its queries.
#[derive(Default)]
struct Model {
    reads: Reads,
    now: u64,
    last_number: u64,
    /// Queued queries, each with its kind and the number of reads that share it.
    queued: BTreeMap<u64, (u32, usize)>,
    /// Queries in flight.
    sent: BTreeMap<u64, (u32, usize)>,
    answered: usize,
}

impl Model {
    fn channel() -> Channel {
        Channel::parse("room").expect("a valid name")
    }

    fn read(&mut self, kind: u32) {
        match self.reads.unsent_query(&Self::channel(), &read_key(kind)) {
            Some(number) => {
                let (queued_kind, readers) = self.queued.get_mut(&number).expect("not sent yet");
                assert_eq!(*queued_kind, kind);
                *readers += 1;
            }
            None => {
                self.last_number += 1;
                self.queued.insert(self.last_number, (kind, 1));
                self.reads.push(&Self::channel(), read_key(kind), self.last_number);
            }
        }
        self.send();
    }

    fn respond(&mut self, number: u64, bytes: usize) {
        let (kind, readers) = self.sent.remove(&number).expect("it was sent");
        self.answered += readers;
        self.reads.finish(&Self::channel(), &read_key(kind), number, bytes);
        self.send();
    }

    fn advance(&mut self, ms: u64) {
        self.now += ms;
        self.reads.throttled_channels(Millis(self.now), NODES);
        self.send();
    }

    fn send(&mut self) {
        while let Some(number) = self.reads.pop(&Self::channel(), Millis(self.now), NODES) {
            let pending = self.queued.remove(&number).expect("it was queued");
            self.sent.insert(number, pending);
        }
        let kinds: BTreeSet<u32> = self.sent.values().map(|(kind, _)| *kind).collect();
        assert_eq!(kinds.len(), self.sent.len(), "at most one query per kind is in flight");
    }
}

proptest! {
    #[test]
    fn no_read_joins_a_query_in_flight_and_all_reads_are_answered(steps in steps()) {
        let (mut model, mut reads) = (Model::default(), 0);
        for step in steps {
            match step {
                Step::Read(kind) => {
                    reads += 1;
                    model.read(kind);
                }
                Step::Respond(index, bytes) => {
                    let sent: Vec<u64> = model.sent.keys().copied().collect();
                    if !sent.is_empty() {
                        model.respond(*index.get(&sent), bytes);
                    }
                }
                Step::Advance(ms) => model.advance(ms),
            }
        }
        while model.answered < reads {
            model.advance(60_000);
            let next = model.sent.keys().next().copied();
            prop_assert!(next.is_some(), "{:?} are never sent", model.queued);
            if let Some(number) = next { model.respond(number, 0); }
        }
        model.advance(60_000);
        prop_assert!(model.reads.channels.is_empty(), "an idle channel leaves no state behind");
    }
}

#[test]
fn a_query_that_finishes_before_it_is_sent_blocks_no_other() {
    let (mut reads, channel) = (Reads::default(), Model::channel());
    let pop = |reads: &mut Reads| reads.pop(&channel, Millis(1), NODES);
    reads.push(&channel, read_key(1), 1);
    assert_eq!(pop(&mut reads), Some(1));
    reads.push(&channel, read_key(1), 2);
    reads.push(&channel, read_key(4), 3);
    assert_eq!(pop(&mut reads), None);
    reads.finish(&channel, &read_key(1), 2, 0);
    reads.finish(&channel, &read_key(1), 1, 0);
    assert_eq!([pop(&mut reads), pop(&mut reads)], [Some(3), None]);
}
