//! Paces the subscriptions of a shard's clients. When many clients return at once, their subscriptions wait here, and not
//! in the queues of links and owners, where they would delay all other requests until those time out.
//!
//! The number of subscriptions in flight follows their latency, like a congestion window. The pacer only decides; it
//! sends nothing.
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;

use crate::connection::ConnectionKey;
use orbweb_protocol::channel::Channel;

/// The initial window: the number of subscriptions that may be in flight.
const WINDOW_START: usize = 256;
/// The minimum and maximum window.
const WINDOW: RangeInclusive<usize> = 32..=4_096;
/// The window shrinks with each reply that has taken longer, and grows with each faster one while it is the limit.
const LATENCY_TARGET: Duration = Duration::from_millis(150);
/// After this time, a subscription counts as slow, and leaves the window. It may wait for a failover, and must not hold up
/// other slots.
const IN_FLIGHT_MAX: Duration = Duration::from_millis(500);
/// The node accepts no new clients while a subscription has waited this long.
const DELAY_TARGET: Duration = Duration::from_millis(500);
/// A subscription that has waited this long is refused. SDKs give up after 5 s, and would ignore a later reply.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// Connected clients go before those that are logging in.
#[derive(Clone, Copy, Debug)]
pub(super) enum Priority {
    Connected,
    Login,
}

/// A subscription that has waited.
#[derive(Debug)]
pub(super) struct Turn<T> {
    pub(super) key: ConnectionKey,
    pub(super) request: T,
    /// Whether it has waited too long to be sent.
    pub(super) has_expired: bool,
}

/// The waiting subscriptions of one shard, and those in flight.
#[derive(Debug)]
pub(super) struct Pacer<T> {
    window: usize,
    /// When each was sent, by request number.
    in_flight: BTreeMap<u64, Instant>,
    waiting: HashMap<(ConnectionKey, Channel), T>,
    /// For each priority, the order of `waiting`, with the times of arrival. Some entries may have been taken since.
    queues: [VecDeque<(Instant, (ConnectionKey, Channel))>; 2],
}

impl<T> Pacer<T> {
    pub(super) fn new() -> Self {
        Self {
            window: WINDOW_START,
            in_flight: BTreeMap::new(),
            waiting: HashMap::new(),
            queues: Default::default(),
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.queues.iter().any(|queue| !queue.is_empty())
    }

    /// Whether a new subscription must wait.
    pub(super) fn is_full(&self) -> bool {
        self.has_waiting() || self.in_flight.len() >= self.window
    }

    /// Adds a subscription. Its connection has no other one of this channel here.
    pub(super) fn push(
        &mut self,
        key: ConnectionKey,
        channel: Channel,
        request: T,
        priority: Priority,
        now: Instant,
    ) {
        self.queues[priority as usize].push_back((now, (key, channel.clone())));
        let earlier = self.waiting.insert((key, channel), request);
        debug_assert!(earlier.is_none(), "{key:?} subscribes twice");
    }

    /// Takes a subscription out of turn, because its connection has another request for that channel.
    pub(super) fn take(&mut self, key: ConnectionKey, channel: &Channel) -> Option<T> {
        if self.waiting.is_empty() {
            return None;
        }
        self.waiting.remove(&(key, channel.clone()))
    }

    /// Takes the next subscription that must be refused, or that may be sent.
    pub(super) fn next(&mut self, now: Instant) -> Option<Turn<T>> {
        while let Some(oldest) = self.in_flight.first_entry()
            && now - *oldest.get() >= IN_FLIGHT_MAX
        {
            oldest.remove();
            self.resize(self.window - 1);
        }

        let has_capacity = self.in_flight.len() < self.window;
        for queue in &mut self.queues {
            while let Some((since, id)) =
                queue.pop_front_if(|(since, _)| has_capacity || now - *since >= DELAY_MAX)
            {
                if let Some(request) = self.waiting.remove(&id) {
                    return Some(Turn {
                        key: id.0,
                        request,
                        has_expired: now - since >= DELAY_MAX,
                    });
                }
            }
        }

        if !self.has_waiting() {
            self.waiting.shrink_to_fit();
            self.queues.iter_mut().for_each(VecDeque::shrink_to_fit);
        }
        None
    }

    pub(super) fn record_sent(&mut self, number: u64, now: Instant) {
        self.in_flight.insert(number, now);
    }

    pub(super) fn record_reply(&mut self, number: u64, now: Instant) {
        let Some(sent_at) = self.in_flight.remove(&number) else { return };
        self.resize(match now - sent_at > LATENCY_TARGET {
            true => self.window - 1,
            false => self.window + usize::from(self.has_waiting()),
        });
    }

    fn resize(&mut self, window: usize) {
        self.window = window.clamp(*WINDOW.start(), *WINDOW.end());
    }

    /// Whether subscriptions wait so long that a new client would only add to the queue.
    pub(super) fn is_behind(&self, now: Instant) -> bool {
        let mut oldest = self.queues.iter().filter_map(VecDeque::front);
        oldest.any(|(since, _)| now - *since >= DELAY_TARGET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(index: usize) -> ConnectionKey {
        ConnectionKey { index, generation: 1 }
    }

    fn channel() -> Channel {
        Channel::parse("room").unwrap()
    }

    /// A pacer whose window is full since `now`, and in which a login and then a connected client wait.
    fn with_two_waiting(now: Instant) -> Pacer<&'static str> {
        let mut pacer = Pacer::new();
        (0..WINDOW_START as u64).for_each(|number| pacer.record_sent(number, now));
        assert!(pacer.is_full());
        pacer.push(key(1), channel(), "login", Priority::Login, now);
        pacer.push(key(2), channel(), "connected", Priority::Connected, now);
        pacer
    }

    #[test]
    fn a_connected_client_goes_before_an_earlier_login() {
        let now = Instant::now();
        let mut pacer = with_two_waiting(now);
        assert!(pacer.next(now).is_none());

        pacer.record_reply(0, now);
        let order = Vec::from_iter(std::iter::from_fn(|| pacer.next(now)).map(|it| it.request));
        assert_eq!(order, ["connected", "login"]);
    }

    #[test]
    fn slow_replies_shrink_the_window_and_fast_ones_grow_it() {
        let now = Instant::now();
        let mut pacer = with_two_waiting(now);
        (0..10).for_each(|number| pacer.record_reply(number, now + 2 * LATENCY_TARGET));
        (10..13).for_each(|number| pacer.record_reply(number, now));
        assert_eq!(pacer.window, WINDOW_START - 7);
    }

    #[test]
    fn subscriptions_that_get_no_reply_hold_up_no_others() {
        let now = Instant::now();
        let mut pacer = with_two_waiting(now);
        assert!(!pacer.is_behind(now) && pacer.is_behind(now + DELAY_TARGET));
        assert!(pacer.next(now + IN_FLIGHT_MAX).is_some_and(|it| !it.has_expired));
        assert_eq!(pacer.window, *WINDOW.start());
    }

    #[test]
    fn a_subscription_expires_although_the_window_is_full() {
        let (now, mut pacer) = (Instant::now(), Pacer::new());
        pacer.push(key(1), channel(), (), Priority::Login, now);
        pacer.push(key(2), channel(), (), Priority::Login, now);
        (0..WINDOW_START as u64).for_each(|number| pacer.record_sent(number, now + DELAY_MAX));
        assert!(pacer.take(key(1), &channel()).is_some());

        let turn = pacer.next(now + DELAY_MAX).unwrap();
        assert!(turn.key == key(2) && turn.has_expired && !pacer.has_waiting());
    }
}
