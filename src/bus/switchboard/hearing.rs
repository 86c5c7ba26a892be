//! What the switchboard does with the words of other nodes.
use std::time::Duration;

use tokio::time::Instant;

use super::partner::TableTold;
use super::table::RemoteCount;
use super::word::{Apology, BusWord};
use super::{BusLetter, Receivers, Switchboard};
use crate::bus::{BusMessage, BusTopic};
use crate::mutant::{Rule, without};
use crate::protocol::ids::Incarnation;

impl Switchboard {
    /// Takes a letter. One of a node that isn't known yet is dropped: that node repeats it.
    pub fn hear(
        &mut self,
        from: Incarnation,
        letter: BusLetter,
        now: Instant,
        here: &mut impl Receivers,
    ) {
        let Some(partner) = self.partners.get_mut(&from) else { return };
        let news = partner.line.hear(letter.0, now);
        if news.has_forgotten {
            self.lines += 1;
            self.given_up += u64::from(partner.renew(self.lines));
        }
        partner.greet(&self.table);
        for word in news.words {
            self.take_word(from, word, now, here);
        }
        self.note_answers();
    }

    fn take_word(
        &mut self,
        from: Incarnation,
        word: BusWord,
        now: Instant,
        here: &mut impl Receivers,
    ) {
        let Some(partner) = self.partners.get_mut(&from) else { return };
        match word {
            BusWord::Begin(Apology { has_skipped, has_forgotten }) => {
                if std::mem::take(&mut partner.topics).iter().any(|topics| *topics > 0) {
                    self.table.forget(from);
                }
                partner.telling = TableTold::Begun;
                if has_forgotten {
                    partner.tell_all(Apology::default(), &self.table);
                }
                if has_skipped && !without(Rule::BusTellsOfGaps) {
                    tracing::warn!(node = %from, "bus.messages_missed");
                    self.table.subscribers_here().for_each(|key| here.miss(key));
                }
            }
            BusWord::Count { space, kind, name, subscribers } => {
                let topic = BusTopic { space, kind, name: &name };
                let had = self.table.set_remote(topic, RemoteCount { node: from, subscribers });
                let topics = &mut partner.topics[space as usize];
                *topics = *topics + usize::from(subscribers > 0) - usize::from(had);
            }
            // If this node has forgotten the beginning, the rest isn't all.
            BusWord::Told if partner.telling == TableTold::Begun => {
                partner.telling = TableTold::Done
            }
            BusWord::Told => {}
            BusWord::Ask(round) => partner.answer(round),
            BusWord::Answer(round) => partner.take_answer(round.min(self.round)),
            BusWord::All(message) => _ = self.deliver(&message.counted(&self.memory), here),
            BusWord::Early { message, age_ms } => {
                // It isn't for subscribers that have all come after it.
                let listened = now - self.listens_since[message.space() as usize];
                if listened >= Duration::from_millis(age_ms) {
                    self.deliver(&message.counted(&self.memory), here);
                }
            }
            BusWord::One { message, hops } => {
                self.take_turn(&message.counted(&self.memory), hops, here);
            }
        }
    }

    fn take_turn(&mut self, message: &BusMessage, hops: u8, here: &mut impl Receivers) {
        let listeners = self.table.get_mut(BusTopic::name(message.space(), message.name()));
        match listeners.and_then(|listeners| listeners.next_here()) {
            Some(key) => here.deliver(key, message, None),
            None if hops > 0 => _ = self.hand_to_one(message, hops - 1, here),
            None => {}
        }
    }
}
