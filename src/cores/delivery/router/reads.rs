//! Reads of this node's clients. Equal reads share a question to the owner, and with it one answer. Between
//! long answers about one channel there are pauses, so that a channel takes only a part of its owner's time,
//! however much its clients ask.
mod pace;

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::Context;
use super::questions::{PendingQuestion, Purpose, Questions};
use crate::delivery::event::{Reply, RequestId};
use crate::delivery::operations::Destination;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::History;
use crate::protocol::peer::{Answer, Query};
use crate::protocol::time::Millis;
use pace::ReadPace;

/// The cost of each client that a presence answer shows, in addition to its bytes: some 0.5 µs.
const MEMBER_BYTES: usize = 512;

/// The options and the query of a read. Reads of a channel share a question if both are equal.
type Wanted = (ChannelOptions, Query);

/// The questions of each channel that are on their way, and those that come next.
#[derive(Debug, Default)]
pub(super) struct Reads {
    channels: BTreeMap<Channel, Reading>,
}

#[derive(Debug, Default)]
struct Reading {
    equal: HashMap<Wanted, Equal>,
    /// May be asked at any time.
    short: VecDeque<Wanted>,
    /// May be asked when the pace allows it.
    long: VecDeque<Wanted>,
    pace: ReadPace,
}

/// The questions for equal reads, by their numbers. A read never shares the question that is on its way: the
/// answer may be older than the read.
#[derive(Debug, Default)]
struct Equal {
    asked: Option<u64>,
    next: Option<u64>,
}

impl Reads {
    /// The question that a read may share: it hasn't been sent yet.
    fn next(&self, channel: &Channel, wanted: &Wanted) -> Option<u64> {
        self.channels.get(channel)?.equal.get(wanted)?.next
    }

    /// Adds a question, to be sent when its turn comes.
    fn push(&mut self, channel: &Channel, wanted: Wanted, number: u64) {
        let reading = self.channels.entry(channel.clone()).or_default();
        let equal = reading.equal.entry(wanted.clone()).or_default();
        equal.next = Some(number);
        if equal.asked.is_none() {
            reading.queue(wanted);
        }
    }

    /// Takes out the next question whose turn has come. `nodes` share the owner's time.
    fn pop(&mut self, channel: &Channel, now: Millis, nodes: usize) -> Option<u64> {
        let reading = self.channels.get_mut(channel)?;
        reading.pace.pass(now, nodes);
        while let Some(wanted) = reading.short.pop_front() {
            if let Some(number) = reading.begin(&wanted) {
                return Some(number);
            }
        }
        while reading.pace.allows() {
            let wanted = reading.long.pop_front()?;
            if let Some(number) = reading.begin(&wanted) {
                reading.pace.begin();
                return Some(number);
            }
        }
        None
    }

    /// Notes that a question has ended, with an answer of this cost.
    fn end(&mut self, channel: &Channel, wanted: &Wanted, number: u64, cost: usize) {
        let Some(reading) = self.channels.get_mut(channel) else { return };
        let Some(equal) = reading.equal.get_mut(wanted) else { return };
        if equal.next == Some(number) {
            equal.next = None;
        } else if equal.asked == Some(number) {
            equal.asked = None;
            if is_long(&wanted.1) {
                reading.pace.end(cost);
            }
        }
        match (equal.asked, equal.next) {
            (None, None) => drop(reading.equal.remove(wanted)),
            (None, Some(_)) => reading.queue(wanted.clone()),
            _ => {}
        }
    }

    /// The channels with long reads that wait. Forgets the channels in which nothing waits and all is paid
    /// for.
    fn channels(&mut self, now: Millis, nodes: usize) -> Vec<Channel> {
        self.channels.retain(|_, reading| {
            reading.pace.pass(now, nodes);
            !reading.equal.is_empty() || !reading.pace.is_paid()
        });
        let waiting = self.channels.iter().filter(|(_, reading)| !reading.long.is_empty());
        waiting.map(|(channel, _)| channel.clone()).collect()
    }
}

impl Reading {
    fn queue(&mut self, wanted: Wanted) {
        let queue = if is_long(&wanted.1) { &mut self.long } else { &mut self.short };
        queue.push_back(wanted);
    }

    /// Takes the next question for these reads, to be sent now. `None` if it ended while it waited.
    fn begin(&mut self, wanted: &Wanted) -> Option<u64> {
        let equal = self.equal.get_mut(wanted).filter(|equal| equal.asked.is_none())?;
        equal.asked = equal.next.take();
        equal.asked
    }
}

/// Whether the answer grows with what is in the channel.
fn is_long(query: &Query) -> bool {
    match query {
        Query::Presence => true,
        Query::History(History { limit, .. }) => *limit > 0,
        _ => false,
    }
}

/// The cost to an owner of building and sending an answer, in bytes of a history that cost the same.
fn cost(answer: &Answer) -> usize {
    let members = if let Answer::Presence(present) = answer { present.len() } else { 0 };
    answer.bytes() + members * MEMBER_BYTES
}

impl Reads {
    /// Begins a read. The owner is asked after this moment, so the answer isn't older than the read.
    pub(super) fn read(
        &mut self,
        request: RequestId,
        to: Destination,
        query: Query,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let (channel, wanted) = (to.channel.clone(), (to.options, query.clone()));
        if let Some(number) = self.next(&channel, &wanted) {
            if !questions.join(number, request) {
                context.fail(request, ErrorCode::TooManyRequests);
            }
            return;
        }
        match questions.prepare(to, query, Purpose::Read(vec![request]), context.now) {
            Some(number) => {
                self.push(&channel, wanted, number);
                self.send(&channel, questions, context);
            }
            None => context.fail(request, ErrorCode::TooManyRequests),
        }
    }

    /// Answers all reads that share a question.
    pub(super) fn handle_answer(
        &mut self,
        number: u64,
        question: PendingQuestion,
        answer: Answer,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let cost = cost(&answer);
        if let Purpose::Read(requests) = question.purpose {
            let reply = Reply::from(answer);
            requests.into_iter().for_each(|request| context.reply(request, reply.clone()));
        }
        let Destination { channel, options, .. } = question.to;
        self.end(&channel, &(options, question.query), number, cost);
        self.send(&channel, questions, context);
    }

    /// Sends the questions about a channel whose turn has come.
    fn send(&mut self, channel: &Channel, questions: &mut Questions, context: &mut Context<'_>) {
        let nodes = context.ownership.outlook().view.len();
        while let Some(number) = self.pop(channel, context.now, nodes) {
            questions.release(number, context);
        }
    }

    /// Sends the questions about all channels whose turn has come.
    pub(super) fn tick(&mut self, questions: &mut Questions, context: &mut Context<'_>) {
        if self.channels.is_empty() {
            return;
        }
        let nodes = context.ownership.outlook().view.len();
        for channel in self.channels(context.now, nodes) {
            self.send(&channel, questions, context);
        }
    }
}

#[cfg(test)]
mod tests;
