//! Publications on their way from the cores to the sockets of this shard's clients: measures how long each has taken
//! since its publisher sent it, at any node. The message has the time at which a gateway took it, so nodes whose
//! clocks differ show that difference, too.
use std::collections::VecDeque;

use super::crowds::{Crowds, SIZES};
use crate::durations::Durations;
use crate::traces::OpenSpan;

/// Most publications to the large channels of one size that are measured at the same time. Each also waits in the
/// backlogs of its subscribers, which have a limit in bytes.
const WATCHED_MAX: usize = 1_024;

/// One publication in so many is measured: to ask the clock for each would make all of them dearer.
const MEASURED_ONE_IN: u32 = 8;

/// A publication that was handed to its subscribers.
#[derive(Debug)]
pub(super) struct Sent {
    /// When a gateway or the API took it, in milliseconds of the Unix epoch.
    pub(super) taken_ms: u64,
    /// Set if it is followed.
    pub(super) span: Option<Box<OpenSpan>>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Underway {
    /// Publications whose subscribers are written to at the end of the batch.
    few: Vec<Sent>,
    /// Those of large channels, by their sizes. The shard has written to all subscribers when it has written to so many
    /// connections of that size.
    crowds: [VecDeque<(u64, Sent)>; SIZES],
    /// The sizes of which there are any, a bit each.
    watched: u16,
    /// Counts publications.
    number: u32,
    /// The durations since this was last emptied.
    pub(super) took: Durations,
}

impl Underway {
    /// Notes a publication that was handed to its subscribers. `size` is that of its channel, if it is large.
    pub(super) fn note(&mut self, sent: Sent, size: Option<usize>, crowds: &Crowds) {
        self.number = self.number.wrapping_add(1);
        if self.number % MEASURED_ONE_IN != 1 && sent.span.is_none() {
            return;
        }
        match size {
            None => self.few.push(sent),
            Some(size) if self.crowds[size].len() < WATCHED_MAX => {
                self.crowds[size].push_back((crowds.listed(size), sent));
                self.watched |= 1 << size;
            }
            Some(_) => {}
        }
    }

    /// The shard has written to all connections that don't belong to crowds. `now` is in microseconds.
    pub(super) fn batch_written(&mut self, now: impl FnOnce() -> u64) {
        if !self.few.is_empty() {
            let now = now();
            self.few.drain(..).for_each(|sent| self.took.note(sent.arrive(now)));
        }
    }

    /// The shard has written to some connections of the crowds.
    pub(super) fn crowds_written(&mut self, crowds: &Crowds, now: impl Fn() -> u64) {
        let mut sizes = self.watched;
        while sizes != 0 {
            let size = sizes.trailing_zeros() as usize;
            sizes &= sizes - 1;
            let written = crowds.written(size);
            while let Some((_, sent)) = self.crowds[size].pop_front_if(|(at, _)| *at <= written) {
                self.took.note(sent.arrive(now()));
            }
            if self.crowds[size].is_empty() {
                self.watched &= !(1 << size);
            }
        }
    }
}

impl Sent {
    /// All subscribers were written to. Returns the microseconds that it took; 0 if the publisher's clock is ahead.
    fn arrive(self, now: u64) -> u64 {
        self.span.into_iter().for_each(|span| span.end(false));
        now.saturating_sub(self.taken_ms.saturating_mul(1_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::connection::ConnectionKey;

    #[test]
    fn a_publication_to_a_crowd_has_arrived_when_its_last_subscriber_was_written_to() {
        let (mut underway, mut crowds) = (Underway::default(), Crowds::default());
        let list = |crowds: &mut Crowds, subscribers: usize| {
            (0..subscribers)
                .for_each(|index| crowds.push(0, ConnectionKey { index, generation: 0 }, &mut 0));
        };
        list(&mut crowds, 20);
        underway.note(Sent { taken_ms: 1_000, span: None }, Some(0), &crowds);
        list(&mut crowds, 5);
        underway.number = 0;
        underway.note(Sent { taken_ms: 1_001, span: None }, None, &crowds);
        underway.batch_written(|| 1_003_000);
        assert_eq!(underway.took.sum_us(), 2_000, "the one to a few");
        for written in 1..=20 {
            assert!(crowds.pop().is_some());
            underway.crowds_written(&crowds, || 1_007_000);
            let all = if written < 20 { 2_000 } else { 9_000 };
            assert_eq!(underway.took.sum_us(), all, "{written} of 20");
        }
    }
}
