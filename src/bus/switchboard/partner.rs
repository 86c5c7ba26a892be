//! Another node, as the bus sees it: the line to it, what it has told, and whether it keeps up.
use std::time::Duration;

use tokio::time::Instant;

use super::table::TopicTable;
use super::word::{Apology, BusLetter, BusWord};
use crate::bus::BusSpace;
use crate::line::{AGAIN_PAUSE, LineWord, WordLine};
use crate::mutant::{Rule, without};

/// How long a node may take to answer, or to confirm anything. After that, nobody waits for it. Socket.IO gives up after
/// 5 s.
const PATIENCE: Duration = Duration::from_secs(2);
/// With more bytes waiting for a node, publishers wait.
const HOLD_BYTES: usize = 16 << 20;
/// With more bytes waiting for a node that is stuck or missing, they are given up.
const GIVE_UP_BYTES: usize = 64 << 20;
/// With more, they are given up in any case. Only many of the longest messages at once come so far.
const WAITING_BYTES_MAX: usize = 256 << 20;
/// Stands for the first two while the node is short of memory.
const SHORT_BYTES: usize = 1 << 20;
/// Bytes that a link is expected to carry in a millisecond. Words aren't repeated while they may be on their way.
const BYTES_PER_MS: usize = 8 << 10;
/// The pause before words are repeated doubles so often, so that copies don't fill the queue of a slow link.
const DOUBLINGS_MAX: u32 = 2;

/// How much this node knows of the other one's subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TableTold {
    Awaited,
    Begun,
    Done,
}

/// See the module.
#[derive(Debug)]
pub(super) struct BusPartner {
    pub(super) line: WordLine<BusWord>,
    /// Whether this node has said anything. Nodes whose buses nobody uses exchange no letters.
    pub(super) is_greeted: bool,
    /// Since when it is no member.
    pub(super) missing_since: Option<Instant>,
    pub(super) telling: TableTold,
    /// How many topics have subscribers there, by space.
    pub(super) topics: [usize; BusSpace::ALL.len()],
    /// The last round of this node that it has answered.
    pub(super) answered: u64,
    /// Since when a question waits for its answer. There is one at a time.
    asked_at: Option<Instant>,
    /// Whether that answer is overdue.
    is_silent: bool,
    /// Its own last round.
    its_round: u64,
    /// What the first word of the line says.
    apology: Apology,
    /// The line has a message that isn't confirmed until so many words are.
    messages_until: u64,
    /// The bytes of this node's subscriptions, when it last told all. They are no sign of a slow node.
    table_bytes: usize,
    /// Since when it has confirmed nothing though it should have, and how many words it had confirmed then.
    stands: Option<(Instant, u64)>,
    is_stuck: bool,
    /// How often words were repeated since then.
    repeats: u32,
}

impl BusPartner {
    pub(super) fn new(line: u64) -> Self {
        Self {
            line: WordLine::new(line),
            is_greeted: false,
            missing_since: None,
            telling: TableTold::Awaited,
            topics: Default::default(),
            answered: 0,
            asked_at: None,
            is_silent: false,
            its_round: 0,
            apology: Apology::default(),
            messages_until: 0,
            table_bytes: 0,
            stands: None,
            is_stuck: false,
            repeats: 0,
        }
    }

    /// Begins the line, unless that is done.
    pub(super) fn greet(&mut self, table: &TopicTable) {
        if !std::mem::replace(&mut self.is_greeted, true) {
            self.tell_all(self.apology, table);
        }
    }

    /// Tells all subscriptions of this node.
    pub(super) fn tell_all(&mut self, apology: Apology, table: &TopicTable) {
        self.line.push(BusWord::Begin(apology));
        self.table_bytes = 0;
        for word in table.count_words() {
            self.table_bytes += word.bytes();
            self.line.push(word);
        }
        self.line.push(BusWord::Told);
        // An earlier line may have ended with a question or an answer in it.
        self.line.push(BusWord::Answer(self.its_round));
        self.asked_at = None;
    }

    /// Drops what waits, and prepares a line with this number. Returns whether messages were dropped.
    pub(super) fn renew(&mut self, number: u64) -> bool {
        let confirmed = self.line.confirmed();
        if confirmed > 0 {
            self.apology = Apology::default();
        }
        let drops = confirmed < self.messages_until;
        self.apology.has_skipped |= drops;
        // The new line asks anew. That gives a node that is stuck no new time to answer.
        self.is_silent |= self.is_stuck && self.asked_at.is_some();
        self.line.renew(number);
        (self.is_greeted, self.messages_until, self.table_bytes) = (false, 0, 0);
        self.stands = self.stands.map(|(since, _)| (since, 0));
        drops
    }

    /// Notes for the next greeting that messages weren't sent.
    pub(super) fn skip(&mut self) {
        self.apology.has_skipped = true;
    }

    /// Notes for the next greeting that its subscriptions are needed again.
    pub(super) fn forget(&mut self) {
        self.apology.has_forgotten = !without(Rule::BusAsksAgain);
        (self.telling, self.topics) = (TableTold::Awaited, Default::default());
    }

    /// It is a member again, and gets its time anew.
    pub(super) fn come_back(&mut self, now: Instant) {
        if self.missing_since.take().is_some() {
            self.asked_at = self.asked_at.map(|_| now);
            (self.is_silent, self.is_stuck, self.stands, self.repeats) = (false, false, None, 0);
            self.line.repeat();
        }
    }

    pub(super) fn send(&mut self, word: BusWord) {
        let is_message = word.message().is_some();
        let number = self.line.push(word);
        if is_message {
            self.messages_until = number + 1;
        }
    }

    pub(super) fn answer(&mut self, round: u64) {
        self.its_round = round;
        self.line.push(BusWord::Answer(round));
    }

    pub(super) fn take_answer(&mut self, round: u64) {
        if round > self.answered {
            (self.answered, self.asked_at, self.is_silent) = (round, None, false);
        }
    }

    /// Whether it gets the messages of a space.
    pub(super) fn listens(&self, space: BusSpace) -> bool {
        let may = self.telling != TableTold::Done && !without(Rule::BusSendsToUntold);
        let is_left_out = self.missing_since.is_some() && without(Rule::BusWaitsForMissing);
        (may || self.topics[space as usize] > 0) && !is_left_out
    }

    /// Whether it is a member that answers in time.
    pub(super) fn answers(&self) -> bool {
        self.missing_since.is_none() && !self.is_silent
    }

    /// Whether publishers must wait for it.
    pub(super) fn is_behind(&self, is_short: impl Fn() -> bool) -> bool {
        self.keeps_up() && self.has_more_than(HOLD_BYTES, is_short)
    }

    /// Whether too much waits for it.
    pub(super) fn is_hopeless(&self, is_short: impl Fn() -> bool) -> bool {
        match self.keeps_up() {
            true => self.has_more_than(WAITING_BYTES_MAX, || false),
            false => self.has_more_than(GIVE_UP_BYTES, is_short),
        }
    }

    /// Asks it for an answer to `round` if need be, and returns the letters that are due.
    pub(super) fn letters(&mut self, round: u64, now: Instant) -> impl Iterator<Item = BusLetter> {
        if self.answered < round && self.asked_at.is_none() {
            self.asked_at = Some(now);
            self.line.push(BusWord::Ask(round));
        }
        let has_patience =
            |since: Instant| now - since < PATIENCE || without(Rule::BusLeavesTheStuck);
        self.is_silent |= !self.asked_at.is_none_or(has_patience);
        let confirmed = self.line.confirmed();
        if self.line.bytes() == 0 || self.stands.is_none_or(|(_, then)| then != confirmed) {
            self.stands = (self.line.bytes() > 0).then_some((now, confirmed));
            self.repeats = 0;
        }
        self.is_stuck = self.stands.is_some_and(|(since, _)| !has_patience(since));
        let way = Duration::from_millis((self.line.sent_bytes() / BYTES_PER_MS) as u64);
        let pause = AGAIN_PAUSE * (1 << self.repeats) + way;
        if self.line.is_stuck(now, pause) && !without(Rule::BusRepeats) {
            self.repeats = DOUBLINGS_MAX.min(self.repeats + 1);
            self.line.repeat();
        }
        std::iter::from_fn(move || self.line.letter(now).map(BusLetter))
    }

    fn keeps_up(&self) -> bool {
        self.missing_since.is_none() && !self.is_stuck
    }

    fn has_more_than(&self, bytes_max: usize, is_short: impl Fn() -> bool) -> bool {
        let bytes = self.line.bytes().saturating_sub(self.table_bytes);
        bytes > bytes_max || (bytes > SHORT_BYTES && is_short())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    #[test]
    fn a_new_line_gives_a_stuck_node_no_more_time_to_answer() {
        let (mut partner, start) = (BusPartner::new(1), Instant::now());
        let table = TopicTable::new(&Memory::default());
        partner.greet(&table);
        partner.letters(0, start).for_each(drop);
        partner.letters(1, start + PATIENCE).for_each(drop);
        assert!(partner.answers() && !partner.keeps_up());
        partner.renew(2);
        partner.greet(&table);
        assert!(!partner.answers());
        partner.take_answer(1);
        assert!(partner.answers());
    }
}
